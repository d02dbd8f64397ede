//! Torrents as tables, as JSON and as CSV (RFC 4180), one page at a time.

use anyhow::Context;
use bytesize::ByteSize;
use tidings_api::{DailyDownloads, TorrentReport, TorrentState};
use tidings_tools::output::{aligned_columns, utc};

const MAX_NAME_CHARS: usize = 80;
const CSV_HEADER: &str = "name,info_hash,hybrid_info_hash,size,seeders,leechers,downloads,state,author,time,reason\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Table,
    DailyTable,
    Csv,
    DailyCsv,
    /// One array, which the caller has to close.
    Json,
}

/// Where a page stands in the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    First,
    Later,
}

impl Format {
    /// Renders a page. The first line, which is a header or opens the array, is only on the first page.
    pub(super) fn page(self, torrents: &[TorrentReport], position: Position) -> anyhow::Result<String> {
        let text = match self {
            Self::Table | Self::DailyTable if torrents.is_empty() => String::new(),
            Self::Table => table(torrents),
            Self::DailyTable => daily_table(torrents),
            Self::Csv => csv(torrents),
            Self::DailyCsv => daily_csv(torrents),
            Self::Json => {
                let array = serde_json::to_string_pretty(torrents).context("cannot serialize the output as JSON")?;
                array.trim_end_matches([']', '\n']).to_owned()
            }
        };
        Ok(match (position, text.split_once('\n')) {
            (Position::First, _) => text,
            (Position::Later, Some((_, items))) if self == Self::Json => format!(",\n{items}"),
            (Position::Later, Some((_, rows))) => rows.to_owned(),
            (Position::Later, None) => String::new(),
        })
    }
}

fn table(torrents: &[TorrentReport]) -> String {
    let row = |torrent: &TorrentReport| {
        let state = <&str>::from(torrent.state);
        let denial = torrent.change.as_ref().filter(|_| torrent.state == TorrentState::Denied);
        [
            shortened(torrent.name.as_deref().unwrap_or("-")),
            torrent.info_hash.clone(),
            torrent.size.map_or("-".into(), |size| ByteSize(size).to_string()),
            torrent.seeders.to_string(),
            torrent.leechers.to_string(),
            torrent.downloads.to_string(),
            denial.map_or(state.into(), |change| format!("{state} by {}: {}", change.author, change.reason)),
        ]
    };
    let header = ["NAME", "INFO HASH", "SIZE", "SEEDERS", "LEECHERS", "DOWNLOADS", "STATE"];
    aligned_columns(&header, &torrents.iter().map(row).collect::<Vec<_>>(), &[2, 3, 4, 5])
}

/// Keeps one long name from widening all rows.
fn shortened(name: &str) -> String {
    match name.char_indices().nth(MAX_NAME_CHARS) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

fn days(torrents: &[TorrentReport]) -> impl Iterator<Item = (&TorrentReport, &DailyDownloads)> {
    torrents.iter().flat_map(|torrent| torrent.days.iter().flatten().map(move |day| (torrent, day)))
}

fn daily_table(torrents: &[TorrentReport]) -> String {
    let row = |(torrent, day): (&TorrentReport, &DailyDownloads)| {
        [shortened(torrent.name.as_ref().unwrap_or(&torrent.info_hash)), day.date.clone(), day.downloads.to_string()]
    };
    aligned_columns(&["TORRENT", "DATE", "DOWNLOADS"], &days(torrents).map(row).collect::<Vec<_>>(), &[2])
}

fn csv(torrents: &[TorrentReport]) -> String {
    let mut out = String::from(CSV_HEADER);
    for torrent in torrents {
        let change = torrent.change.as_ref();
        let cells = [
            text(torrent.name.as_deref()),
            torrent.info_hash.clone(),
            torrent.hybrid_info_hash.clone().unwrap_or_default(),
            torrent.size.map(|size| size.to_string()).unwrap_or_default(),
            torrent.seeders.to_string(),
            torrent.leechers.to_string(),
            torrent.downloads.to_string(),
            <&str>::from(torrent.state).into(),
            text(change.map(|change| &*change.author)),
            change.map(|change| utc(change.time_unix_millis / 1000)).unwrap_or_default(),
            text(change.map(|change| &*change.reason)),
        ];
        out += &(cells.join(",") + "\n");
    }
    out
}

fn daily_csv(torrents: &[TorrentReport]) -> String {
    let row = |(torrent, day): (&TorrentReport, &DailyDownloads)| {
        format!("{},{},{},{}\n", text(torrent.name.as_deref()), torrent.info_hash, day.date, day.downloads)
    };
    ["name,info_hash,date,downloads\n".into()].into_iter().chain(days(torrents).map(row)).collect()
}

/// Quotes a cell. Spreadsheets evaluate quoted cells too, so one that looks like a formula or a number gets an apostrophe.
fn text(text: Option<&str>) -> String {
    let Some(text) = text.map(tidings_common::text::printable) else { return String::new() };
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    let is_number = text.trim().parse::<f64>().is_ok() || !text.contains(char::is_alphabetic);
    format!("\"{}{}\"", if is_formula || is_number { "'" } else { "" }, text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text() {
        for (name, cell) in [
            ("debian, \"12\".iso", r#""debian, ""12"".iso""#),
            (" =SUM(A1)", r#""' =SUM(A1)""#),
            ("1.10", r#""'1.10""#),
            ("2027-01-31", r#""'2027-01-31""#),
            ("3e5", r#""'3e5""#),
            ("a\n=b", r#""a\u000a=b""#),
        ] {
            assert_eq!(text(Some(name)), cell);
        }
    }
}
