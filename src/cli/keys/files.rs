//! Files and directories that only their owner can read, with the errors of `tidings keys`.

use std::fs;
use std::io;
use std::path::Path;

use super::error::KeysError;
use tidings_common::files::{self, Staged};

/// The error of a file that could not be used.
pub(super) fn failed(what: &'static str, path: &Path) -> impl Fn(io::Error) -> KeysError {
    move |error| KeysError::System { what, path: path.to_owned(), error }
}

pub(super) fn make_dir(path: &Path) -> Result<(), KeysError> {
    files::make_dir(path).map_err(failed("create the directory", path))
}

pub(super) fn read(path: &Path) -> Result<String, KeysError> {
    fs::read_to_string(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => KeysError::Usage(format!("there is no {}: see tidings keys --help", path.display())),
        _ => failed("read", path)(error),
    })
}

/// Writes a file that will replace the one at `path`.
pub(super) fn stage(staged: &mut Staged, path: &Path, text: &str) -> Result<(), KeysError> {
    staged.file(path, text.as_bytes()).map_err(failed("write", path))
}

/// Gives all staged files in `dir` their final names.
pub(super) fn publish(staged: Staged, dir: &Path) -> Result<(), KeysError> {
    staged.publish().map_err(failed("write", dir))
}

pub(super) fn replace(path: &Path, text: &str) -> Result<(), KeysError> {
    files::replace(path, text.as_bytes()).map_err(failed("write", path))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), KeysError> {
    fs::rename(from, to).map_err(failed("rename", from))
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), KeysError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}
