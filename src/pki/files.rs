//! Owner-only file operations, and access to the key directories that a running node shares with commands.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};
use std::{io, panic, thread};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use tidings_common::files::{self, Staged};
use tidings_common::format::{self, FormatError};

use super::error::PkiError;

pub(super) fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> PkiError {
    move |error| PkiError::Io { action, path: path.to_owned(), error }
}

pub(super) fn make_dir(path: &Path) -> Result<(), PkiError> {
    files::make_dir(path).map_err(io_error("create the directory", path))
}

pub(super) fn read(path: &Path) -> Result<String, PkiError> {
    tidings_common::text::read_to_string(path).map_err(|error| match error.kind() {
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

/// Runs `change` while holding an exclusive lock on `dir`, if that exists. Refuses a directory from a newer release,
/// and one directly within such a directory, as an issuer's CA is within its data directory.
///
/// For root, `change` runs as the owner of `dir`. The node can then read the new files, and symbolic links in its
/// directory cannot redirect root's writes.
pub fn with_dir<T: Send, E: From<PkiError> + Send>(
    dir: &Path,
    change: impl FnOnce() -> Result<T, E> + Send,
) -> Result<T, E> {
    check_parent(dir)?;
    let Some(metadata) = fs::metadata(dir).ok().filter(fs::Metadata::is_dir) else { return change() };
    let locked = || {
        let lock = File::open(dir).and_then(|lock| lock.lock().map(|()| lock));
        let _lock = lock.map_err(io_error("open", dir))?;
        format::check_dir(dir).map_err(PkiError::from)?;
        change()
    };
    if !geteuid().is_root() || metadata.uid() == 0 {
        return locked();
    }
    // Linux keeps credentials per thread, so the rest of the process stays root.
    let as_owner = || {
        switch_user(&metadata).map_err(io_error("switch to the owner of", dir))?;
        locked()
    };
    thread::scope(|scope| scope.spawn(as_owner).join().unwrap_or_else(|payload| panic::resume_unwind(payload)))
}

/// A parent that this user cannot list passes: it need not belong to a node.
fn check_parent(dir: &Path) -> Result<(), PkiError> {
    let dir = fs::canonicalize(dir).or_else(|_| path::absolute(dir)).map_err(io_error("find", dir))?;
    match dir.parent().map(format::check_dir) {
        Some(Err(newer @ FormatError::Newer(_))) => Err(newer.into()),
        _ => Ok(()),
    }
}

fn switch_user(owner: &fs::Metadata) -> io::Result<()> {
    let uid = Uid::from_raw(owner.uid());
    let gid = Gid::from_raw(owner.gid());
    set_thread_groups(&[])?;
    set_thread_res_gid(gid, gid, gid)?;
    Ok(set_thread_res_uid(uid, uid, uid)?)
}
