//! Owner-only file operations that report errors with their path.

use std::path::Path;
use std::{fs, io};

use tidings_common::files::{self, Staged};

use super::error::PkiError;

pub(super) fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> PkiError {
    move |error| PkiError::Io { action, path: path.to_owned(), error }
}

pub(super) fn make_dir(path: &Path) -> Result<(), PkiError> {
    files::make_dir(path).map_err(io_error("create the directory", path))
}

pub(super) fn read(path: &Path) -> Result<String, PkiError> {
    fs::read_to_string(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => PkiError::NotFound(path.to_owned()),
        _ => io_error("read", path)(error),
    })
}

/// Writes a temporary file that replaces `path` on [`publish`].
pub(super) fn stage(staged: &mut Staged, path: &Path, text: &str) -> Result<(), PkiError> {
    staged.file(path, text.as_bytes()).map_err(io_error("write", path))
}

/// Renames all staged files into place.
pub(super) fn publish(staged: Staged, dir: &Path) -> Result<(), PkiError> {
    staged.publish().map_err(io_error("write", dir))
}

pub(super) fn replace(path: &Path, text: &str) -> Result<(), PkiError> {
    files::replace(path, text.as_bytes()).map_err(io_error("write", path))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), PkiError> {
    fs::rename(from, to).map_err(io_error("rename", from))
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), PkiError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path)(error)),
        _ => Ok(()),
    }
}
