//! Prefixes of peer IDs (BEP 20) and of user agents, with a reason after them.

use super::{
    COLUMN_END, Grammar, QUOTED_HASH, Remark, Severity, is_delimiter, is_padding, skip_separators, split_word,
};
use crate::access::{AGENT_PREFIX, is_client_prefix};

const EXPECTED: &str =
    "expected a peer ID prefix of up to 20 characters (-XX0012-), or a user agent prefix of up to 64 (agent:Bad/1)";
/// Marks the prefix of a peer ID that follows no known convention. It is not stored.
const ID_PREFIX: &str = "id:";
const AMONG_REASONS: Remark =
    Remark::new(Severity::Ambiguous, "another client stands in the reason; give it its own line, or put it after #");
const AGENT_END: Remark =
    Remark::new(Severity::Ambiguous, "it is unclear where the user agent ends; put the entry in double quotes");
const PATTERN: Remark = Remark::new(
    Severity::Invalid,
    "an entry is no pattern, but the exact beginning of a user agent; write it without * and ^, as in agent:Bad/1",
);
/// How peer IDs begin that follow neither of the conventions of BEP 20.
const OTHER_STYLES: [&str; 14] = [
    "AZ2500BT", "btpd/", "DNA", "exbc", "FUTB", "LIME", "Mbrst", "OP", "Plus", "QVOD", "TIX", "turbobt", "XBT", "xUTB",
];

/// The grammar of `blocked-clients`.
#[derive(Default)]
pub struct ClientGrammar;

impl Grammar for ClientGrammar {
    type Entry = String;

    fn parse(&mut self, line: &str, entries: &mut Vec<String>) -> Result<(), Remark> {
        let mut rest = skip_leading_names(skip_separators(line));
        loop {
            let (entry, after) = match strip_label(rest, AGENT_PREFIX) {
                Some(agent) => split_agent(agent, line.ends_with(COLUMN_END))?,
                None => split_peer_id(rest)?,
            };
            rest = skip_separators(after);
            if entry == "-" || !is_client_prefix(&entry) {
                return Err(Remark::new(Severity::NoEntry, EXPECTED));
            }
            entries.push(entry);
            if !is_plainly_entry(rest) {
                let (word, after) = split_word(rest);
                let ends_column =
                    after.trim_start_matches(' ').starts_with(is_delimiter) || skip_separators(after).is_empty();
                let is_doubtful = is_known(word.trim_end_matches('*')) && ends_column;
                return if is_doubtful || has_entry(rest) { Err(AMONG_REASONS) } else { Ok(()) };
            }
        }
    }
}

/// Returns an entry in the form that the grammar reads back.
pub fn quote_client(entry: &str) -> String {
    let label = if entry.starts_with(AGENT_PREFIX) || is_known(entry) { "" } else { ID_PREFIX };
    let needs_quotes = entry.contains(|it| is_delimiter(it) || it == '#');
    if needs_quotes { format!("\"{label}{}\"", entry.replace('"', "\"\"")) } else { format!("{label}{entry}") }
}

/// Skips to the column with an entry, if only words and numbers come before it.
fn skip_leading_names(line: &str) -> &str {
    let mut rest = line;
    while !is_plainly_entry(rest) {
        let (word, _) = split_word(rest);
        let is_name = !is_known(word) && (word.chars().all(char::is_alphabetic) || word.chars().all(char::is_numeric));
        match rest.split_once(is_delimiter) {
            Some((column, after)) if is_name && !has_entry(column) => rest = skip_separators(after),
            _ => return line,
        }
    }
    rest
}

fn strip_label<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(label.len())?;
    start.eq_ignore_ascii_case(label).then_some(rest)
}

/// Splits off the peer ID prefix at the start of `text`. An unknown one is mostly a mistake, so it needs a label.
fn split_peer_id(text: &str) -> Result<(String, &str), Remark> {
    let (word, after) = split_word(text);
    let word = word.trim_end_matches('*');
    match word.strip_prefix(ID_PREFIX) {
        Some(prefix) if !prefix.starts_with(AGENT_PREFIX) => return Ok((prefix.to_owned(), after)),
        None if is_known(word) => return Ok((word.to_owned(), after)),
        _ => {}
    }
    let rest = skip_separators(after);
    let severity = if has_entry(rest) { Severity::Invalid } else { Severity::NoEntry };
    // Such as a user agent of several words.
    let goes_on = !rest.is_empty() && !after.trim_start_matches(' ').starts_with(is_delimiter);
    let Some(likely) = respell(word).filter(|_| !goes_on) else { return Err(Remark::new(severity, EXPECTED)) };
    let cause = format!("no known peer ID begins like this; write {likely} or, if one really does, {ID_PREFIX}{word}");
    Err(Remark(severity, cause.into()))
}

/// Returns the entry that a word which is none most likely stands for.
fn respell(word: &str) -> Option<String> {
    let code = word.trim_start_matches(['*', '^', '-']).split(['*', '?']).next()?.trim_end_matches('-');
    let is_code = code.bytes().all(|byte| byte.is_ascii_alphanumeric());
    // Most peer IDs have two letters for the client and four digits for its version (BEP 20).
    let has_version = code.as_bytes().get(2).is_some_and(u8::is_ascii_digit);
    let likely = match code.len() {
        6 if is_code && has_version => format!("-{code}-"),
        1..6 if is_code && (has_version || code.len() <= 2) => format!("-{code}"),
        _ => format!("{AGENT_PREFIX}{code}"),
    };
    Some(likely).filter(|likely| is_client_prefix(word) && is_client_prefix(likely))
}

/// Splits off the user agent at the start of `text`. Unless that was quoted, it has delimiters only within parentheses.
fn split_agent(text: &str, is_csv: bool) -> Result<(String, &str), Remark> {
    let mut is_enclosed = false;
    let end = text.find(|it| {
        is_enclosed = it == '(' || is_enclosed && it != ')';
        if is_csv {
            it == COLUMN_END
        } else {
            matches!(it, '#' | '\t' | COLUMN_END) || is_delimiter(it) && !is_enclosed
        }
    });
    let (agent, after) = text.split_at(end.unwrap_or(text.len()));
    let is_open_ended =
        after.get(1..).is_some_and(|rest| rest.starts_with(' ') && !is_plainly_entry(skip_separators(rest)));
    if has_entry(&agent.replace(QUOTED_HASH, " "))
        || after.starts_with([',', ';']) && agent.ends_with(char::is_alphabetic) && is_open_ended
    {
        return Err(AGENT_END);
    }
    let agent = agent.trim_start_matches(is_padding).trim_end_matches(|it| is_padding(it) || it == '*');
    if agent.starts_with('^') || agent.contains('*') {
        return Err(PATTERN);
    }
    Ok((format!("{AGENT_PREFIX}{}", agent.replace(QUOTED_HASH, "#")), after))
}

/// Whether the peer IDs of some client can begin with `prefix`.
fn is_known(prefix: &str) -> bool {
    let is_plain = prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~!/()".contains(&byte));
    is_plain
        && match prefix.as_bytes() {
            [b'-', first, ..] => first.is_ascii_alphanumeric(),
            [b'A' | b'M' | b'O' | b'Q' | b'R' | b'S' | b'T' | b'U', b'0'..=b'9', ..] => true,
            _ => OTHER_STYLES.iter().any(|style| prefix.starts_with(style)),
        }
}

/// Whether `text` starts with a word that is no part of an ordinary sentence.
fn is_plainly_entry(text: &str) -> bool {
    let word = split_word(text).0.trim_end_matches('*');
    let is_labelled =
        strip_label(text, AGENT_PREFIX).is_some() || word.len() > ID_PREFIX.len() && word.starts_with(ID_PREFIX);
    is_labelled || is_known(word) && word.contains('-') && word.contains(char::is_alphabetic)
}

fn has_entry(reason: &str) -> bool {
    let mut rest = skip_separators(reason);
    while !rest.is_empty() && !is_plainly_entry(rest) {
        rest = skip_separators(split_word(rest).1);
    }
    !rest.is_empty()
}
