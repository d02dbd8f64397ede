//! How people write the entries of access lists, in files, on the command line and in the API.
//!
//! A line has any number of entries, followed by names, and by a comment after `#`. A grammar accounts for all of it: what
//! it ignores as a name must look neither like an entry nor like a part of one, and what it takes for an entry must be
//! able to match a client.

mod clients;
mod counts;
mod file;
mod networks;
#[cfg(test)]
mod tests;
mod torrents;

use std::borrow::Cow;

use csv_core::ReadFieldResult;
use tidings_protocol::Torrent;

pub use self::clients::{ClientGrammar, quote_client};
pub use self::counts::CountGrammar;
pub use self::file::{List, ListError, read_list};
pub use self::networks::NetworkGrammar;
pub use self::torrents::TorrentGrammar;

/// Ends each column of a line that was read as CSV.
const COLUMN_END: char = '\u{1f}';
/// Stands for a `#` within quotes, which starts no comment.
const QUOTED_HASH: &str = "\u{1e}";
/// Maximum number of characters of a line that a message quotes.
const MAX_QUOTED: usize = 120;
const OPEN_QUOTE: Remark =
    Remark::new(Severity::Ambiguous, "a quoted cell does not end on its line; remove its line breaks");

/// The grammar of one kind of list. It may learn from a file's earlier lines what its columns mean.
pub trait Grammar: Default {
    type Entry: Ord;

    /// Appends the entries of a line, whose quoted columns have been resolved.
    ///
    /// # Errors
    /// If the line needs the writer's attention. The [`Severity`] says what was appended.
    fn parse(&mut self, line: &str, entries: &mut Vec<Self::Entry>) -> Result<(), Remark>;

    /// Whether a semicolon at the start of a line is known to end an empty column, rather than to start a comment.
    fn has_semicolon_columns(&self) -> bool {
        false
    }

    /// Returns the torrents of which the lines have said more than a hash.
    fn into_described(self) -> Vec<Torrent> {
        Vec::new()
    }
}

/// What is wrong with a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark(Severity, Cow<'static, str>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The line was read, but the result may surprise.
    Warning,
    /// The line has several meanings. Its most literal one was appended, which a node enforces for want of a better.
    Ambiguous,
    /// The line has something like an entry, but none.
    Invalid,
    /// Nothing in the line looks like an entry.
    NoEntry,
}

impl Remark {
    const fn new(severity: Severity, cause: &'static str) -> Self {
        Self(severity, Cow::Borrowed(cause))
    }

    fn describe(&self, line: &str) -> String {
        let start: String = line.chars().take(MAX_QUOTED).take_while(|it| *it != '\0').collect();
        format!("{}: {start:?}{}", self.1, if start.len() < line.len() { "…" } else { "" })
    }
}

/// A text that is not an entry of its list.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidEntry(String);

/// Reads lines with a grammar.
#[derive(Default)]
pub struct Parser<G> {
    grammar: G,
    /// The reader for the latest delimiter, which is slow to build.
    csv: Option<(u8, csv_core::Reader)>,
}

impl<G: Grammar> Parser<G> {
    /// Appends the entries of a command's argument, or of an entry in a request. Returns a warning if they can hardly be
    /// meant.
    ///
    /// # Errors
    /// If the text is ambiguous, or has no entry.
    pub fn parse_entry(&mut self, text: &str, entries: &mut Vec<G::Entry>) -> Result<Option<String>, InvalidEntry> {
        let mut warning = None;
        let text = text.trim();
        let lines = text.split('\n').flat_map(|line| line.split('\r'));
        for line in lines.filter(|line| !line.is_empty() || text.is_empty()) {
            match self.parse_line(line.trim(), entries) {
                Ok(()) => {}
                Err(remark @ Remark(Severity::Warning, _)) => warning = Some(remark.describe(line)),
                Err(remark) => return Err(InvalidEntry(remark.describe(line))),
            }
        }
        Ok(warning)
    }

    /// See [`Grammar::into_described`].
    pub fn into_described(self) -> Vec<Torrent> {
        self.grammar.into_described()
    }

    fn parse_line(&mut self, line: &str, entries: &mut Vec<G::Entry>) -> Result<(), Remark> {
        let Some(delimiter) = csv_delimiter(line) else { return self.grammar.parse(line, entries) };
        let mut record = String::new();
        let mut is_open = false;
        for (part, is_quoted) in line.split('"').zip([false, true].into_iter().cycle()) {
            is_open = is_quoted;
            match part.split_once('#') {
                Some(_) if is_quoted => record += &part.replace('#', QUOTED_HASH),
                Some((before, _)) => {
                    record = record + before.trim_end() + "\"";
                    break;
                }
                None => record += part,
            }
            record.push('"');
        }
        record.pop();
        let columns = self.columns(&record, delimiter);
        let result = self.grammar.parse(&columns, entries);
        match result {
            Ok(()) | Err(Remark(Severity::NoEntry, _)) if is_open => Err(OPEN_QUOTE),
            _ => result,
        }
    }

    /// Reads a record of CSV (RFC 4180), and ends each column with [`COLUMN_END`].
    fn columns(&mut self, line: &str, delimiter: u8) -> String {
        self.csv.take_if(|(latest, _)| *latest != delimiter);
        let (_, reader) =
            self.csv.get_or_insert_with(|| (delimiter, csv_core::ReaderBuilder::new().delimiter(delimiter).build()));
        reader.reset();
        let mut input = line.as_bytes();
        let mut buffer = [0; 256];
        let mut columns = Vec::new();
        loop {
            let (result, read, written) = reader.read_field(input, &mut buffer);
            input = &input[read..];
            columns.extend_from_slice(&buffer[..written]);
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::Field { .. } => columns.push(COLUMN_END as u8),
                ReadFieldResult::End => return String::from_utf8_lossy(&columns).into_owned(),
            }
        }
    }
}

/// Returns the delimiter next to the first quoted column of a line, if it has one.
fn csv_delimiter(line: &str) -> Option<u8> {
    let delimiter = match line.split_once('"')? {
        ("", quoted) => {
            quoted.replace("\"\"", "").split_once('"').and_then(|(_, after)| after.chars().next()).unwrap_or(',')
        }
        (before, _) if before.contains('#') || before.ends_with(' ') => return None,
        (before, _) => before.chars().next_back()?,
    };
    (is_delimiter(delimiter) || delimiter == ' ').then_some(delimiter as u8)
}

/// Whether a character ends a column.
const fn is_delimiter(character: char) -> bool {
    matches!(character, ',' | ';' | '|' | '\t' | COLUMN_END)
}

/// Whether a character only surrounds a word. Word processors and web pages add those beyond ASCII.
const fn is_padding(character: char) -> bool {
    character.is_whitespace()
        || matches!(character, '"' | '\'' | COLUMN_END | '‘' | '’' | '“' | '”' | '„' | '\u{200b}' | '\u{feff}')
}

const fn is_separator(character: char) -> bool {
    !character.is_ascii_alphanumeric() && (is_delimiter(character) || is_padding(character))
}

/// Returns `text` from its next word on, or nothing if a comment comes first.
fn skip_separators(text: &str) -> &str {
    Some(text.trim_start_matches(is_separator)).filter(|rest| !rest.starts_with('#')).unwrap_or_default()
}

/// Splits off the word at the start of `text`.
fn split_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|it| is_separator(it) || it == '#').unwrap_or(text.len()))
}
