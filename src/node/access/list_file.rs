//! Reader for line-based list files.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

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
    /// A line is neither an entry nor a comment.
    #[error("{}:{line}: expected {expected}, or a comment that starts with #", path.display())]
    Line {
        path: PathBuf,
        /// One-based line number.
        line: usize,
        /// Description of a valid entry.
        expected: &'static str,
    },
}

/// Calls `add` with each non-empty line, stripped of `#` comments. `key` and `expected` are used in error messages.
///
/// # Errors
/// Fails if the file is unreadable or `add` returns `false`.
pub fn read_list(
    path: &Path,
    key: &'static str,
    expected: &'static str,
    mut add: impl FnMut(&[u8]) -> bool,
) -> Result<(), ListError> {
    let failed = |error| ListError::Read { key, path: path.to_owned(), error };
    let mut file = BufReader::new(File::open(path).map_err(failed)?);
    // Read bytes, so that comments need not be UTF-8.
    let mut bytes = Vec::new();
    let mut line = 0;
    while file.read_until(b'\n', &mut bytes).map_err(failed)? > 0 {
        line += 1;
        let entry = bytes.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii();
        if !entry.is_empty() && !add(entry) {
            return Err(ListError::Line { path: path.to_owned(), line, expected });
        }
        bytes.clear();
    }
    Ok(())
}
