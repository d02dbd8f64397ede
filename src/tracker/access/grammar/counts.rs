//! The download counts of a former tracker: a table with one torrent on each line.
//!
//! A wrong column would replace every count, and nothing in a number says what it counts. A line with several numbers is
//! therefore read only if a header names its columns, or if it is a line of opentracker's state.

use std::ops::Range;

use tidings_protocol::{InfoHash, Torrent};

use super::{COLUMN_END, Grammar, Remark, Severity, is_padding};

/// In the order in which they are tried, because a name is likelier to contain the last ones.
const DELIMITERS: [char; 5] = ['\t', '│', '|', ';', ','];
/// What other trackers call the column `downloads`, in lower case and without separators.
const SYNONYMS: [&str; 9] = [
    "completed",
    "completions",
    "count",
    "downloadcount",
    "downloaded",
    "snatched",
    "snatches",
    "timescompleted",
    "totaldownloads",
];
const OTHER_NUMBERS: [&str; 7] = ["complete", "id", "incomplete", "leechers", "peers", "seeders", "size"];
const DAILY_COLUMNS: [&str; 4] = ["name", "infohash", "date", "downloads"];
/// The minutes since 1970 of the years 2000 to 2160. No swarm has so many seeders.
const MINUTES: Range<u32> = 15_800_000..100_000_000;

const EXPECTED: &str = "expected an info hash and a count";
const NO_COUNT: Remark = Remark::new(Severity::Invalid, "the count is not a whole number from 0 to 4294967295");
const WHICH_COLUMN: Remark = Remark::new(
    Severity::Invalid,
    "cannot tell which column has the downloads; add a header that names one column info_hash, and one downloads",
);
const DAILY: Remark = Remark::new(Severity::Invalid, "these are daily counts; export the totals, without --daily");

/// The grammar of files with download counts.
#[derive(Default)]
pub struct CountGrammar {
    header: Option<Header>,
}

#[derive(Clone, Copy)]
struct Header {
    /// `None` if spaces or colons divide the columns.
    delimiter: Option<char>,
    columns: usize,
    hash: usize,
    count: usize,
}

impl Grammar for CountGrammar {
    type Entry = (InfoHash, u32);

    fn parse(&mut self, line: &str, entries: &mut Vec<Self::Entry>) -> Result<(), Remark> {
        let line = line.split('#').next().unwrap_or_default();
        // Database shells draw such lines around the header.
        if line.chars().all(|it| matches!(it, '-' | '+' | '|' | ' ' | '─'..='╿')) {
            return Ok(());
        }
        let known = self.header.and_then(|header| header.delimiter);
        let delimiter = [COLUMN_END].into_iter().chain(known).chain(DELIMITERS).find(|it| line.contains(*it));
        let cells = split(line, delimiter);
        let Some(first_hash) = cells.iter().position(|cell| Torrent::parse(cell).is_some()) else {
            self.header = Some(Header::parse(&cells, delimiter)?);
            return Ok(());
        };
        let (hash, count) = match self.header {
            Some(header) if header.columns == cells.len() => (cells[header.hash], cells[header.count]),
            // Spaces also divide the words of a title, so they may not have been columns.
            None | Some(Header { delimiter: None, .. }) => {
                (cells[first_hash], find_count(&cells, first_hash, delimiter)?)
            }
            Some(_) => return Err(Remark::new(Severity::Invalid, "the line has other columns than the header")),
        };
        let torrent = Torrent::parse(hash).ok_or(Remark::new(Severity::Invalid, EXPECTED))?;
        // Programs that hold numbers as floats write "1200.0", whereas "1.000" is a thousand in many countries.
        let count = count.strip_suffix(".0").or(count.strip_suffix(".00")).unwrap_or(count);
        entries.push((torrent.info_hash, count.parse().map_err(|_| NO_COUNT)?));
        Ok(())
    }

    fn has_semicolon_columns(&self) -> bool {
        self.header.is_some_and(|header| header.delimiter == Some(';'))
    }
}

impl Header {
    /// Reads a line that has no info hash.
    fn parse(cells: &[&str], delimiter: Option<char>) -> Result<Self, Remark> {
        // A mistyped hash must not pass for a title.
        if cells.iter().any(|cell| cell.len() >= 32 && !cell.contains(' ')) {
            return Err(Remark::new(Severity::Invalid, EXPECTED));
        }
        let names: Vec<_> = cells.iter().map(|cell| cell.replace([' ', '_', '-'], "").to_lowercase()).collect();
        let find = |wanted: &[&str]| Vec::from_iter((0..names.len()).filter(|at| wanted.contains(&&*names[*at])));
        let title = || Remark::new(Severity::NoEntry, EXPECTED);
        let hash = names.iter().position(|name| name.contains("hash")).ok_or_else(title)?;
        match (&*find(&["downloads"]), &*find(&SYNONYMS)) {
            _ if names == DAILY_COLUMNS => Err(DAILY),
            (&[count], _) | ([], &[count]) => Ok(Self { delimiter, columns: cells.len(), hash, count }),
            ([], []) if find(&OTHER_NUMBERS).is_empty() => Err(title()),
            _ => Err(WHICH_COLUMN),
        }
    }
}

fn split(line: &str, delimiter: Option<char>) -> Vec<&str> {
    match delimiter {
        Some(delimiter) => {
            let line = line.strip_suffix(COLUMN_END).unwrap_or(line);
            line.split(delimiter).map(|cell| cell.trim_matches(is_padding)).collect()
        }
        None => line.split(|it| it == ':' || is_padding(it)).filter(|cell| !cell.is_empty()).collect(),
    }
}

/// Returns the count among cells that no header has named, of which the one at `hash` is the info hash.
fn find_count<'a>(cells: &[&'a str], hash: usize, delimiter: Option<char>) -> Result<&'a str, Remark> {
    let mut others = cells.to_vec();
    others.remove(hash);
    // Between spaces, a number may as well be a part of a name.
    if delimiter.is_some() {
        others.retain(|cell| !cell.is_empty() && !cell.starts_with(char::is_alphabetic));
    }
    match others[..] {
        [] => Err(Remark::new(Severity::Invalid, EXPECTED)),
        [count] => Ok(count),
        // opentracker's state has the time of the torrent's last activity before its count.
        [time, count] if delimiter.is_none() && time.parse().is_ok_and(|time| MINUTES.contains(&time)) => Ok(count),
        _ => Err(WHICH_COLUMN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::grammar::read_list;

    /// Returns the counts of a file in which `@` stands for an info hash.
    fn read(text: &str) -> Result<Vec<u32>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text.replace('@', &"0a".repeat(20))).unwrap();
        let list = read_list::<CountGrammar>(file.path(), "the file", 10).map_err(|error| error.to_string())?;
        assert!(
            list.ambiguous.is_empty() && list.entries.iter().all(|(hash, _)| *hash == InfoHash([10; 20])),
            "{text}"
        );
        Ok(list.entries.into_iter().map(|(_, count)| count).collect())
    }

    #[test]
    fn finds_the_count_in_what_other_programs_write() {
        for text in [
            "@ 1200",
            "@:1200",
            "@\t1200 # a comment, 7",
            "hash,downloads\r\n\"@\",1200\r\n\r\n",
            "@|1200",
            "Debian 12, netinst|@|1200",
            "'@',1200",
            "@:29990423:1200",
            "hash:seeders:leechers:downloads\n@:2:1:1200",
            "Downloads\nExported on 2027-01-08\n\ninfo_hash,downloads\n@,1200.0",
            "Info hash   Downloads\n@   1200",
            "Hash;Anzahl\n@;1200",
            "id  info_hash  times_completed\n--  ---------  ----\n7   @  1200",
            "+---+---+\n| completed | hash | seeders |\n+---+---+\n| 1200 | @ | 2 |\n+---+---+",
            "┌──┬──┐\n│ hash │ count │\n├──┼──┤\n│ @ │ 1200 │\n└──┴──┘",
            "name,info_hash,hybrid_info_hash,size,downloads,reason\n\"#1, \"\"a|b\"\"\",@,,7,1200,\"x\"",
            "name,info_hash,hybrid_info_hash,size,downloads,reason\n,@,,7,1200,",
            "name;info_hash;size;downloads\n;@;7;1200",
            "name,info_hash,downloads\nbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb,@,1200",
        ] {
            assert_eq!(read(text), Ok(vec![1200]), "{text}");
        }
    }

    #[test]
    fn refuses_what_may_be_another_number() {
        for (text, cause) in [
            ("@:2:1", "which column"),
            ("@,1,200", "which column"),
            ("@ debian 12", "which column"),
            ("info_hash,seeders\n@,2", "which column"),
            ("info_hash,downloaded,completed\n@,4096,2", "which column"),
            ("info_hash,downloads\n@,1,200", "other columns"),
            ("name,info_hash,date,downloads\n,@,2027-01-08,3", "daily counts"),
            ("@,\"1,200\"", "whole number"),
            ("@;1.000", "whole number"),
            ("@ -1", "whole number"),
            ("@ 4294967296", "whole number"),
            ("@", "expected"),
            ("aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa,7\n@,1", "expected"),
            ("@,1\ntotal,1", "expected"),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
