//! Validation of the audit note (author and reason) that accompanies every change.

/// Maximum length of a change's author, in characters.
pub const MAX_AUTHOR: usize = 64;
/// Maximum length of a change's reason, in characters.
pub const MAX_REASON: usize = 256;
/// The reason that commands record if they are given none.
pub const NO_REASON: &str = "not given";

/// The author or reason of a change is empty, too long or contains a control character.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("author and reason must be single lines of 1 to {MAX_AUTHOR} and 1 to {MAX_REASON} characters")]
pub struct InvalidNote;

/// Validates the author and reason of a change by the same rules as a node.
///
/// ```
/// assert!(tidings_api::check_note("ann", "takedown notice 4711").is_ok());
/// assert!(tidings_api::check_note("ann", "").is_err());
/// ```
///
/// # Errors
/// Fails if either is empty, too long or contains a control character.
pub fn check_note(author: &str, reason: &str) -> Result<(), InvalidNote> {
    let is_valid = |text: &str, max| (1..=max).contains(&text.chars().count()) && !text.chars().any(char::is_control);
    if is_valid(author, MAX_AUTHOR) && is_valid(reason, MAX_REASON) { Ok(()) } else { Err(InvalidNote) }
}
