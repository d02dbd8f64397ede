//! The version of everything that Tidings stores, and the refusal of newer data.
//!
//! A directory's version is in the name of an empty file, as in Pebble. That file has no contents to tear or damage, and
//! one rename changes it. A directory without one has version 1.
//!
//! A newer format would look like damage to the repair code, so the version is checked before anything else is opened.
//! A release with a new format must:
//!
//! 1. Raise the version, and keep reading the samples of all earlier ones in `tests/formats`.
//! 2. Durably rename or create the version file before it first writes the new format. A rollback is possible only
//!    until then.
//! 3. Keep that file's naming, and the zstd frame and first line of a backup, by which older releases recognise newer
//!    data.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::files;

/// The format version of data directories, CA directories and the edge's plan state.
pub const VERSION: u16 = 1;
/// The version of data whose stored settings a reader must obey: backups, and a data directory that only they keep closed.
/// All else is as in [`VERSION`].
pub const NEWEST: u16 = 2;

/// The name of a directory's marker, without the version.
const MARKER: &str = "format-version.";

/// Data from a later release.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} is from a newer release of Tidings: it has format version {found}, and this release supports up to {NEWEST}. \
     It was not changed; use the newer release, or restore a backup from before the upgrade into an empty directory",
    path.display()
)]
pub struct NewerFormat {
    /// The file or directory.
    pub path: PathBuf,
    /// Its version.
    pub found: u64,
}

/// A reason not to use a directory.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// A later release has converted it.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// Its version is unknown.
    #[error("cannot read {}: {error}", path.display())]
    Unreadable {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// Checks the version `found` in the data at `path`.
///
/// # Errors
/// If it is greater than [`NEWEST`].
pub fn check(path: &Path, found: u64) -> Result<(), NewerFormat> {
    if found > NEWEST.into() { Err(NewerFormat { path: path.to_owned(), found }) } else { Ok(()) }
}

/// Checks the version of a directory, which need not exist. Call it before anything else opens the directory.
///
/// # Errors
/// If the directory is newer than this release, or cannot be listed.
pub fn check_dir(dir: &Path) -> Result<(), FormatError> {
    let unreadable = |error| FormatError::Unreadable { path: dir.to_owned(), error };
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(unreadable)?,
    };
    for entry in entries {
        let name = entry.map_err(unreadable)?.file_name();
        if let Some(found) = name.to_str().and_then(|name| name.strip_prefix(MARKER)?.parse().ok()) {
            check(dir, found)?;
        }
    }
    Ok(())
}

/// Returns the name of the empty file that marks a directory with `version`. The greatest one counts.
pub fn marker(version: u16) -> String {
    format!("{MARKER}{version}")
}

/// Records [`VERSION`] in a directory that has passed [`check_dir`].
///
/// # Errors
/// If the marker is missing and cannot be created.
pub fn mark_dir(dir: &Path) -> io::Result<()> {
    let marker = dir.join(marker(VERSION));
    if marker.try_exists()? {
        return Ok(());
    }
    files::create(&marker)?;
    files::sync_dir(dir)
}
