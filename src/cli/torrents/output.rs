//! Torrents as tables, as JSON and as CSV (RFC 4180), one page at a time.

use anyhow::Context;
use tidings_api::table::{Datum, Medium, ReportTable};
use tidings_api::{DailyDownloads, TorrentReport};
use tidings_tools::output::{table_text, utc, value_text};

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
            Self::Table => table_text(&TorrentReport::table(torrents, Medium::Terminal)),
            Self::DailyTable => table_text(&daily_table(&days(torrents))),
            Self::Csv => csv(&TorrentReport::table(torrents, Medium::Csv)),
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

type TorrentDay<'a> = (&'a TorrentReport, &'a DailyDownloads);

fn days(torrents: &[TorrentReport]) -> Vec<TorrentDay<'_>> {
    torrents.iter().flat_map(|torrent| torrent.days.iter().flatten().map(move |day| (torrent, day))).collect()
}

fn daily_table<'a>(days: &'a [TorrentDay<'a>]) -> ReportTable<'a, TorrentDay<'a>> {
    ReportTable::of(days)
        .column("Torrent", |(it, _)| Datum::Name(it.name.as_ref().unwrap_or(&it.info_hash).clone()))
        .column("Date", |(_, day)| Datum::Code(day.date.clone()))
        .column("Downloads", |(_, day)| u64::from(day.downloads))
}

/// A torrent has up to 400 rows, so its name is quoted once for all of them.
fn daily_csv(torrents: &[TorrentReport]) -> String {
    let mut out = "name,info_hash,date,downloads\n".to_owned();
    for torrent in torrents {
        let name = torrent.name.as_deref().map(quoted).unwrap_or_default();
        for DailyDownloads { date, downloads } in torrent.days.iter().flatten() {
            out.extend([name.as_str(), ",", &torrent.info_hash, ",", date, ",", &downloads.to_string(), "\n"]);
        }
    }
    out
}

fn csv<T>(table: &ReportTable<'_, T>) -> String {
    let mut out = table.labels.join(",").to_lowercase().replace(' ', "_") + "\n";
    for row in &table.rows {
        let fields: Vec<_> = row.iter().map(|cell| csv_field(&cell.value)).collect();
        out += &(fields.join(",") + "\n");
    }
    out
}

fn csv_field(value: &Datum) -> String {
    match value {
        Datum::Missing => String::new(),
        Datum::Text(text) | Datum::Name(text) => quoted(text),
        Datum::Bytes(number) | Datum::Seconds(number) | Datum::Ago(number) => number.to_string(),
        Datum::Time(millis) => utc(millis / 1000),
        other => value_text(other),
    }
}

/// Quotes a cell. Spreadsheets evaluate quoted cells too, so one that looks like a formula or a number gets an apostrophe.
fn quoted(text: &str) -> String {
    let text = tidings_common::text::printable(text);
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    let is_number = text.trim().parse::<f64>().is_ok() || !text.contains(char::is_alphabetic);
    format!("\"{}{}\"", if is_formula || is_number { "'" } else { "" }, text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_has_the_released_columns() {
        let torrents = serde_json::json!([
            {"name": "a", "info_hash": "01", "hybrid_info_hash": "02", "size": 2048, "seeders": 1000, "leechers": 2,
             "has_web_seed": true, "downloads": 3, "total_downloads": 4, "state": "denied",
             "change": {"time_unix_millis": 1500, "author": "ann", "reason": "=1"},
             "days": [{"date": "2027-01-31", "downloads": 3}]},
            {"info_hash": "03", "seeders": 0, "leechers": 0, "downloads": 0, "total_downloads": 0, "state": "listed"},
        ]);
        let torrents: Vec<TorrentReport> = serde_json::from_value(torrents).unwrap();
        let expected = "name,info_hash,hybrid_info_hash,size,seeders,leechers,downloads,state,author,time,reason\n\
            \"a\",01,02,2048,1000,2,3,denied,\"ann\",1970-01-01T00:00:01Z,\"'=1\"\n\
            ,03,,,0,0,0,listed,,,\n";
        assert_eq!(Format::Csv.page(&torrents, Position::First).unwrap(), expected);
        let expected = "name,info_hash,date,downloads\n\"a\",01,2027-01-31,3\n";
        assert_eq!(Format::DailyCsv.page(&torrents, Position::First).unwrap(), expected);
    }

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
            assert_eq!(quoted(name), cell);
        }
    }
}
