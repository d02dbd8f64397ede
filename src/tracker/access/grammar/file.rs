//! List files: their compression, comments and titles, and the report of the lines that need attention.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use tidings_common::text::{Line, Lines};
use tidings_protocol::Torrent;

use super::{Grammar, Parser, Remark, Severity, is_separator, skip_separators, split_word};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Maximum number of lines that a report quotes, and that can be titles.
const MAX_REPORTED_LINES: usize = 5;

const TITLE: Remark = Remark::new(Severity::Warning, "skipped as a title");
const BINARY: Remark = Remark::new(Severity::Invalid, "the file is not text, or is UTF-16 without a byte order mark");
const COMMENTED: Remark =
    Remark::new(Severity::Invalid, "a # before the entry makes it a comment; put the name in double quotes");
const SEMICOLON: Remark =
    Remark::new(Severity::Ambiguous, "a comment or an empty column; remove the semicolon, or write #");

/// A list file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error("cannot read {}: {error}; check {key}", path.display())]
    Read {
        /// The setting or argument that specifies `path`.
        key: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    /// The first lines that are refused, each with its place, its cause and its text.
    #[error("{}", .0.join("\n  "))]
    Lines(Vec<String>),
    #[error("{} exceeds the limit of {limit} entries", path.display())]
    TooLong { path: PathBuf, limit: usize },
}

/// The content of a list file.
#[derive(Debug)]
pub struct List<E> {
    /// Sorted and distinct.
    pub entries: Vec<E>,
    /// Describes the first lines whose result may surprise.
    pub warnings: Vec<String>,
    /// Describes the first lines that may mean something else than what `entries` has of them.
    pub ambiguous: Vec<String>,
    /// See [`Grammar::into_described`].
    pub described: Vec<Torrent>,
}

/// Reads a list of up to `limit` entries, which may be compressed with gzip. `key` names the file in errors.
///
/// # Errors
/// If the file is unreadable or too long, or has a line that is neither entries, a comment nor a title.
pub fn read_list<G: Grammar>(path: &Path, key: &'static str, limit: usize) -> Result<List<G::Entry>, ListError> {
    let failed = |error| ListError::Read { key, path: path.to_owned(), error };
    let mut lines = Lines::new(open(path).map_err(failed)?);
    let mut parser = Parser::<G>::default();
    let mut entries = Vec::new();
    let mut warnings = Vec::new();
    let mut ambiguous = Vec::new();
    let mut invalid = Vec::new();
    // Why each title is no entry, in case none follows.
    let mut titles = Vec::new();
    while let Some(Line { number, bytes, follows_return }) = lines.next_line().map_err(failed)?
        && invalid.len() <= MAX_REPORTED_LINES
    {
        let line = String::from_utf8_lossy(bytes);
        let line = line.trim();
        let report = |lines: &mut Vec<String>, remark: Remark| match lines.len() {
            ..MAX_REPORTED_LINES => lines.push(format!("{}:{number}: {}", path.display(), remark.describe(line))),
            MAX_REPORTED_LINES => lines.push(format!("{}:{number}: the same goes for further lines", path.display())),
            _ => {}
        };
        let is_like_entry = |text| !matches!(verdict::<G>(text), Err(Remark(Severity::NoEntry, _)));
        let is_first = entries.is_empty();
        if is_first && let Some(cause) = other_format(line) {
            report(&mut invalid, Remark::new(Severity::Invalid, cause));
            break;
        }
        let result = match line.strip_prefix(';').filter(|_| !parser.grammar.has_semicolon_columns()) {
            Some(rest) if !rest.starts_with(' ') && verdict::<G>(rest).is_ok() => Err(SEMICOLON),
            Some(_) => Ok(()),
            None if line.starts_with('#') || line.starts_with("//") => Ok(()),
            None if skip_separators(line).is_empty() && !line.contains("\"#") => Ok(()),
            None => match parser.parse_line(line, &mut entries) {
                Err(Remark(Severity::NoEntry, _)) if line.split('#').skip(1).take(3).any(is_like_entry) => {
                    Err(COMMENTED)
                }
                result => result,
            },
        };
        if let Err(remark) = result {
            match remark.0 {
                Severity::Invalid | Severity::NoEntry if line.contains('\0') && !follows_return => {
                    report(&mut invalid, BINARY)
                }
                Severity::NoEntry
                    if is_first && titles.len() < MAX_REPORTED_LINES && is_title(line) && !follows_return =>
                {
                    report(&mut titles, remark);
                    report(&mut warnings, TITLE);
                }
                Severity::Warning => report(&mut warnings, remark),
                Severity::Invalid | Severity::NoEntry if !follows_return => report(&mut invalid, remark),
                // Some programs take a carriage return for a part of its line, and what follows it for a name.
                _ => report(&mut ambiguous, remark),
            }
        }
        if entries.len() > 2 * limit {
            condense(&mut entries, path, limit)?;
        }
    }
    if entries.is_empty() {
        invalid.splice(..0, titles);
    }
    if !invalid.is_empty() {
        return Err(ListError::Lines([invalid, ambiguous].concat()));
    }
    condense(&mut entries, path, limit)?;
    Ok(List { entries, warnings, ambiguous, described: parser.into_described() })
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let mut file = BufReader::new(File::open(path)?);
    let is_compressed = file.fill_buf()?.starts_with(&GZIP_MAGIC);
    Ok(if is_compressed { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) })
}

/// Sorts the entries, and removes duplicates.
fn condense<E: Ord>(entries: &mut Vec<E>, path: &Path, limit: usize) -> Result<(), ListError> {
    entries.sort_unstable();
    entries.dedup();
    if entries.len() > limit { Err(ListError::TooLong { path: path.to_owned(), limit }) } else { Ok(()) }
}

/// Says what would become of `text` as a line of its own.
fn verdict<G: Grammar>(text: &str) -> Result<(), Remark> {
    Parser::<G>::default().parse_line(text, &mut Vec::new())
}

/// Whether a line starts with an ordinary word, rather than with a host name, a path or a mistyped entry.
fn is_title(line: &str) -> bool {
    let (word, _) = split_word(line.trim_start_matches(is_separator));
    word.starts_with(char::is_alphabetic) && !word.contains(['.', '/']) && word.matches(char::is_numeric).count() < 2
}

/// Names the kind of file that begins with `line`, if that is not a list.
fn other_format(line: &str) -> Option<&'static str> {
    let is_tag = line.starts_with("<!") || line.starts_with('<') && line.ends_with('>');
    let is_json =
        ["{\"", "[\"", "[{"].iter().any(|start| line.starts_with(start)) || matches!(line, "{" | "[" | "[]" | "{}");
    [
        (is_tag, "the file is HTML or XML, such as the error page of a download"),
        (is_json, "the file is JSON, but a list has one entry on each line"),
        (line.starts_with("PK\u{3}\u{4}"), "the file is a zip archive or a spreadsheet; unpack it, or save it as CSV"),
        (line.starts_with("d8:announce"), "the file is a torrent file, but its name does not end in .torrent"),
    ]
    .into_iter()
    .find_map(|(applies, cause)| applies.then_some(cause))
}
