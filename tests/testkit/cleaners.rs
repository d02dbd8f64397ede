//! The words in a tracker's message that clients and clean-up tools act on, as `cleaners.md` lists them.

use std::fs;
use std::path::Path;

/// What a tool takes a message for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    RemovedTorrent,
    /// An outage or a wrong passkey, which overrides `RemovedTorrent`.
    OtherFault,
    OversizedScrape,
}

/// A row of the table.
#[derive(Debug)]
pub struct Rule {
    pub tool: String,
    pub meaning: Meaning,
    /// In lower case.
    pub words: Vec<String>,
}

impl Rule {
    /// Returns the words that occur anywhere in `message`, in any case. No tool matches more than that.
    pub fn words_in(&self, message: &str) -> Vec<String> {
        let message = message.to_lowercase();
        self.words.iter().filter(|word| message.contains(*word)).cloned().collect()
    }
}

/// Reads the table.
pub fn rules() -> Vec<Rule> {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("cleaners.md")).unwrap();
    let lines = page.lines().skip_while(|line| !line.starts_with("| Tool | Takes it for |"));
    let rules: Vec<_> = lines.skip(2).take_while(|line| line.starts_with('|')).map(parse_row).collect();
    assert!(!rules.is_empty(), "cleaners.md has no table of words");
    rules
}

/// Returns the words in `message` that make a tool give up a torrent, or scrape fewer at once.
pub fn words_in(message: &str) -> Vec<String> {
    let rules = rules();
    let harmful = rules.iter().filter(|rule| rule.meaning != Meaning::OtherFault);
    harmful.flat_map(|rule| rule.words_in(message)).collect()
}

fn parse_row(row: &str) -> Rule {
    let cells: Vec<_> = row.split('|').map(str::trim).collect();
    let ["", tool, meaning, _effect, words, ""] = cells[..] else { panic!("expected four cells: {row}") };
    let meaning = match meaning {
        "A removed torrent" => Meaning::RemovedTorrent,
        "Another fault" => Meaning::OtherFault,
        "An oversized scrape" => Meaning::OversizedScrape,
        _ => panic!("unexpected meaning: {row}"),
    };
    let words: Vec<_> = words.split('`').skip(1).step_by(2).map(str::to_lowercase).collect();
    assert!(!words.is_empty(), "no words: {row}");
    Rule { tool: tool.to_owned(), meaning, words }
}
