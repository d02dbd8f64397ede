//! Text from foreign sources.

use std::error::Error;

/// Replaces control characters, which could otherwise command the terminal, and those that reverse the text.
pub fn printable(text: &str) -> String {
    text.replace(
        |it: char| it.is_control() || matches!(it, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'),
        "\u{fffd}",
    )
}

/// Returns the message of the innermost error. HTTP clients wrap it in a generic one, such as "error sending request".
pub fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
