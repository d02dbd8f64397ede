//! Prefixes of peer IDs (BEP 20) and of user agents, with a reason after them.

use super::{
    COLUMN_END, Grammar, QUOTED_HASH, Remark, Severity, is_delimiter, is_padding, skip_separators, split_word,
};
use crate::access::{AGENT_PREFIX, is_client_prefix};

const EXPECTED: &str =
    "expected a peer ID prefix of up to 20 characters (-XX0012-), or a user agent prefix of up to 64 (agent:Bad/1)";
const UNKNOWN: Remark = Remark(
    Severity::Unlikely,
    "no known peer ID begins like this, so it may match no client; most begin like -XX0012-, and user agents like agent:Bad/1",
);
const AMONG_REASONS: Remark =
    Remark(Severity::Ambiguous, "another client stands in the reason; give it its own line, or put it after #");
const AGENT_END: Remark =
    Remark(Severity::Ambiguous, "it is unclear where the user agent ends; put the entry in double quotes");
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
        let mut result = Ok(());
        let mut rest = skip_leading_names(skip_separators(line));
        loop {
            let (entry, after) = match strip_agent(rest) {
                Some(agent) => split_agent(agent, line.ends_with(COLUMN_END))?,
                None => {
                    let (word, after) = split_word(rest);
                    (word.trim_end_matches('*').to_owned(), after)
                }
            };
            rest = skip_separators(after);
            if !entry.starts_with(AGENT_PREFIX) && !is_known(&entry) {
                // Such as a user agent, whose first word alone would be stored.
                if !rest.is_empty() && !after.trim_start_matches(' ').starts_with(is_delimiter) {
                    return Err(Remark(if has_entry(rest) { Severity::Invalid } else { Severity::NoEntry }, EXPECTED));
                }
                result = Err(UNKNOWN);
            }
            if entry == "-" || !is_client_prefix(&entry) {
                return Err(Remark(Severity::NoEntry, EXPECTED));
            }
            entries.push(entry);
            if !is_plainly_entry(rest) {
                let (word, after) = split_word(rest);
                let ends_column =
                    after.trim_start_matches(' ').starts_with(is_delimiter) || skip_separators(after).is_empty();
                let is_doubtful = is_known(word.trim_end_matches('*')) && ends_column;
                return if is_doubtful || has_entry(rest) { Err(AMONG_REASONS) } else { result };
            }
        }
    }
}

/// Returns an entry in the form that the grammar reads back.
pub fn quote_client(entry: &str) -> String {
    let needs_quotes = entry.contains(|it| is_delimiter(it) || it == '#');
    if needs_quotes { format!("\"{}\"", entry.replace('"', "\"\"")) } else { entry.to_owned() }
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

fn strip_agent(text: &str) -> Option<&str> {
    let (start, agent) = text.split_at_checked(AGENT_PREFIX.len())?;
    start.eq_ignore_ascii_case(AGENT_PREFIX).then_some(agent)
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
    strip_agent(text).is_some() || is_known(word) && word.contains('-') && word.contains(char::is_alphabetic)
}

fn has_entry(reason: &str) -> bool {
    let mut rest = skip_separators(reason);
    while !rest.is_empty() && !is_plainly_entry(rest) {
        rest = skip_separators(split_word(rest).1);
    }
    !rest.is_empty()
}
