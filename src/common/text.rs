//! Text from foreign sources.

use std::error::Error;

/// Replaces control characters, which could otherwise command the terminal that shows the text.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// Returns the message of the innermost error. HTTP clients wrap it in a generic one, such as "error sending request".
pub fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
