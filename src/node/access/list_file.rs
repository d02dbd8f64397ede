//! Files with an entry on each line.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

/// Why a list cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}; check {key}", path.display())]
    Read {
        /// The setting that names it.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// A line is neither an entry nor a comment.
    #[error("{}:{line}: expected {expected}, or a comment that starts with #", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The number of the line, from 1.
        line: usize,
        /// What an entry is.
        expected: &'static str,
    },
}

/// Calls `add` with each line that is not empty, without comments; `add` returns whether the line is an entry. `key` is
/// the setting that names the file.
pub fn read_list(
    path: &Path,
    key: &'static str,
    expected: &'static str,
    mut add: impl FnMut(&[u8]) -> bool,
) -> Result<(), ListError> {
    let failed = |error| ListError::Read { key, path: path.to_owned(), error };
    let mut file = BufReader::new(File::open(path).map_err(failed)?);
    // Bytes, not text: a comment in another encoding is no reason to refuse the file.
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
