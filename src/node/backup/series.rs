//! A directory of backups that are named after their times, such as `tidings-20261230T031700Z.backup`.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use tidings_common::clock::Now;
use tidings_common::files::TEMPORARY;

use super::format::check_replaceable;
use super::{BackupError, Successor, io_error};

/// The form of a name, in which `0` stands for any digit. Names sort by time.
const PATTERN: &str = "tidings-00000000T000000Z.backup";

/// Returns the path in `dir` of a backup that begins at `now`.
pub fn path_at(dir: &Path, now: Now) -> PathBuf {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(now.wall_seconds().into()));
    dir.join(format!("tidings-{}.backup", time.to_string().replace(['-', ':'], "")))
}

/// Returns the path of the newest backup in `dir`.
///
/// # Errors
/// If the directory is unreadable, or has none.
pub fn newest(dir: &Path) -> Result<PathBuf, BackupError> {
    list(dir, PATTERN)?.pop().ok_or_else(|| BackupError::EmptySeries(dir.to_owned()))
}

/// Checks a new backup against all those in `dir`, of which it hides each from a restore, and will in time delete each.
///
/// # Errors
/// [`BackupError::LastCopy`] if one has what the new one lacks, or if the directory or a backup cannot be read.
pub fn check_successor(dir: &Path, new: &Successor<'_>) -> Result<(), BackupError> {
    let paths = list(dir, PATTERN)?;
    for path in paths.iter().rev() {
        new.check_outline(path)?;
    }
    // Comparing accounts takes long, and the newest backup has passed the same check against the one before it.
    if let Some(newest) = paths.last() {
        new.check_accounts(newest)?;
    }
    Ok(())
}

/// Deletes the oldest backups in `dir` until `keep` remain, and the remains of interrupted ones. `written` stays even if
/// a wrong clock has made it the oldest. Backups in a newer format stay too, and do not count.
///
/// # Errors
/// If the directory is unreadable, or a file cannot be deleted.
pub fn prune(dir: &Path, written: &Path, keep: NonZeroUsize) -> Result<(), BackupError> {
    let is_newer = |path: &Path| matches!(check_replaceable(path), Err(BackupError::Newer(_)));
    let others = list(dir, PATTERN)?.into_iter().rev().filter(|path| path != written && !is_newer(path));
    // A later one may still be in progress.
    let interrupted = list(dir, &format!("{PATTERN}.{TEMPORARY}"))?.into_iter().filter(|path| path < written);
    for path in others.skip(keep.get() - 1).chain(interrupted) {
        fs::remove_file(&path).map_err(io_error("delete", &path))?;
    }
    Ok(())
}

/// Returns the paths in `dir` whose names match `pattern`, oldest first.
fn list(dir: &Path, pattern: &str) -> Result<Vec<PathBuf>, BackupError> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error("read", dir))? {
        let entry = entry.map_err(io_error("read", dir))?;
        if entry.file_name().to_string_lossy().replace(|it: char| it.is_ascii_digit(), "0") == pattern {
            paths.push(entry.path());
        }
    }
    paths.sort_unstable();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use tidings_common::format::{NEWEST, VERSION};

    use super::*;

    #[test]
    fn pruning_spares_backups_in_a_newer_format() {
        let dir = tempfile::tempdir().unwrap();
        let write = |day: u8, version: u16| {
            let path = dir.path().join(format!("tidings-2026120{day}T000000Z.backup"));
            let start = format!("tidings backup {version}\n");
            fs::write(&path, zstd::encode_all(start.as_bytes(), 0).unwrap()).unwrap();
            path
        };
        write(1, VERSION);
        let newer = write(2, NEWEST + 1);
        let written = write(3, VERSION);
        prune(dir.path(), &written, NonZeroUsize::MIN).unwrap();
        assert_eq!(list(dir.path(), PATTERN).unwrap(), [newer, written]);
    }
}
