//! Text from foreign sources.

/// Replaces control characters, which could otherwise command the terminal that shows the text.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}
