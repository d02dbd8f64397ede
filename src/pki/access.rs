//! Access to key directories that a running node shares with commands.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};
use std::{io, panic, thread};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use tidings_common::format::{self, FormatError};

use super::error::PkiError;
use super::files::io_error;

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
