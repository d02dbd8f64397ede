//! Info hashes and magnet links, with names before them in columns of their own, or after them.

use tidings_api::MAX_DESCRIBED_TORRENTS;
use tidings_protocol::{InfoHash, Torrent};

use super::{COLUMN_END, Grammar, Remark, Severity, is_delimiter, skip_separators, split_word};

const EXPECTED: &str = "expected an info hash or a magnet link";
const AMONG_NAMES: Remark = Remark::new(
    Severity::Ambiguous,
    "another hash, or a part of one, stands among the names; give it its own line, or put it after #",
);
/// Up to this many hexadecimal digits are a name, such as an MD5 sum.
const MAX_NAME_DIGITS: usize = 32;

/// The grammar of the lists of torrents.
#[derive(Default)]
pub struct TorrentGrammar {
    described: Vec<Torrent>,
}

impl Grammar for TorrentGrammar {
    type Entry = InfoHash;

    fn parse(&mut self, line: &str, entries: &mut Vec<InfoHash>) -> Result<(), Remark> {
        // Commands send hashes in this form, and most lists have no other.
        if let Ok(hash) = line.parse() {
            entries.push(hash);
            return Ok(());
        }
        let start = entries.len();
        let mut rest = skip_separators(line);
        while !self.read_entry(&mut rest, entries) {
            let (column, after) = rest.split_at(rest.find(|it| is_delimiter(it) || it == '#').unwrap_or(rest.len()));
            if has_other_hash(column, &[]) || is_link(column) {
                return Err(Remark::new(Severity::Invalid, EXPECTED));
            }
            rest = skip_separators(after);
            if rest.is_empty() {
                return Err(Remark::new(Severity::NoEntry, EXPECTED));
            }
        }
        while !rest.is_empty()
            && (is_link(rest) || is_hash_like(split_word(rest).0))
            && self.read_entry(&mut rest, entries)
        {}
        let names = rest.split('#').next().unwrap_or_default();
        let own = &entries[start..entries.len().min(start + 2)];
        if has_other_hash(names, own) { Err(AMONG_NAMES) } else { Ok(()) }
    }

    fn into_described(self) -> Vec<Torrent> {
        self.described
    }
}

impl TorrentGrammar {
    /// If `rest` starts with an entry, appends its hashes and advances to the next word.
    fn read_entry(&mut self, rest: &mut &str, entries: &mut Vec<InfoHash>) -> bool {
        let last_topic = if is_link(rest) { last_topic(rest) } else { 0 };
        let (entry, after) = rest.split_at(last_topic + split_word(&rest[last_topic..]).0.len());
        let is_entry = Torrent::parse_all(entry, entries);
        if is_entry {
            if is_link(rest) && self.described.len() < MAX_DESCRIBED_TORRENTS {
                self.described.extend(Torrent::parse(link(rest)).filter(Torrent::has_details));
            }
            *rest = skip_separators(after);
        }
        is_entry
    }
}

fn is_link(text: &str) -> bool {
    text.as_bytes().get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"magnet:"))
}

/// Returns the link at the start of `text`.
fn link(text: &str) -> &str {
    let ends = |(at, it): &(usize, char)| it.is_whitespace() || *it == COLUMN_END || *at > 0 && is_link(&text[*at..]);
    &text[..text.char_indices().find(ends).map_or(text.len(), |(at, _)| at)]
}

/// Returns the position of the last hash of the link at the start of `text`. A comma before it belongs to the link's name.
fn last_topic(text: &str) -> usize {
    link(text).rfind("=urn").unwrap_or(0)
}

/// Whether a word is a hash, or would be one but for its length. A name in mixed case can also be valid base32.
fn is_hash_like(word: &str) -> bool {
    let is_mixed = || word.contains(char::is_lowercase) && word.contains(char::is_uppercase);
    match word.len() {
        ..MAX_NAME_DIGITS => false,
        MAX_NAME_DIGITS => !is_mixed() && Torrent::parse(word).is_some(),
        // One digit may be mistyped.
        _ => word.matches(|it: char| it.is_ascii_hexdigit()).count() > MAX_NAME_DIGITS.max(word.len() - 3),
    }
}

fn has_other_hash(names: &str, own: &[InfoHash]) -> bool {
    let mut words = names.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| is_hash_like(word));
    words.any(|word| Torrent::parse(word).is_none_or(|torrent| !own.contains(&torrent.info_hash)))
}
