//! Working directory for keys, settings, logs and the control socket. Its path is fixed per user, so that other
//! terminals can find the demo.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use rustix::process::geteuid;

use crate::failure::Failure;

const LOCK: &str = "lock";
/// Locking can race with an exiting demo that removes the directory.
const MAX_LOCK_ATTEMPTS: u32 = 10;

/// The locked directory of a running demo. It is removed on drop.
pub(super) struct WorkDir {
    pub dir: PathBuf,
    _lock: File,
}

/// Returns the current user's working directory, under `XDG_RUNTIME_DIR` or the temporary directory.
pub(super) fn dir() -> PathBuf {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    match runtime.filter(|dir| dir.is_absolute() && dir.is_dir()) {
        Some(runtime) => runtime.join("tidings-demo"),
        None => std::env::temp_dir().join(format!("tidings-demo-{}", geteuid().as_raw())),
    }
}

/// Returns the path of the control socket.
pub(super) fn socket(dir: &Path) -> PathBuf {
    dir.join("socket")
}

impl WorkDir {
    /// Locks the directory and removes leftovers from a killed demo. Fails if another demo holds the lock.
    pub(super) fn lock(dir: PathBuf) -> Result<Self, Failure> {
        let failed = || format!("cannot use the directory {}", dir.display());
        for _ in 0..MAX_LOCK_ATTEMPTS {
            match DirBuilder::new().mode(0o700).create(&dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(error).with_context(failed)?;
                }
                _ => check_owner(&dir)?,
            }
            let path = dir.join(LOCK);
            let lock = match File::options().create(true).truncate(false).write(true).open(&path) {
                // An exiting demo has just removed the directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other.with_context(failed)?,
            };
            match lock.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => {
                    return Err(Failure::Settings(anyhow!(
                        "a demo is already running; use `tidings demo status` or `tidings demo quit`"
                    )));
                }
                Err(TryLockError::Error(error)) => return Err(error).with_context(failed)?,
            }
            let inode = lock.metadata().with_context(failed)?.ino();
            if fs::metadata(&path).is_ok_and(|now| now.ino() == inode) {
                clear(&dir).with_context(failed)?;
                return Ok(Self { dir, _lock: lock });
            }
        }
        Err(Failure::Run(anyhow!("cannot lock {} after {MAX_LOCK_ATTEMPTS} attempts; try again", dir.display())))
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        // On failure, the next demo cleans up.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Rejects a directory that another user owns or can access, because it will hold keys.
fn check_owner(dir: &Path) -> Result<(), Failure> {
    let found = match fs::symlink_metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.with_context(|| format!("cannot use the directory {}", dir.display()))?,
    };
    if found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0 {
        return Ok(());
    }
    Err(Failure::Settings(anyhow!(
        "{} is not a private directory owned by you; remove it or set XDG_RUNTIME_DIR",
        dir.display()
    )))
}

fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() == LOCK {
            continue;
        }
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn lock_is_exclusive_and_clears_leftovers() {
        let base = tempfile::TempDir::new().unwrap();
        let dir = base.path().join("demo");
        let workdir = WorkDir::lock(dir.clone()).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().mode() & 0o777, 0o700);
        let refused = WorkDir::lock(dir.clone()).err().unwrap().to_string();
        assert!(refused.contains("tidings demo quit"), "{refused}");
        drop(workdir);
        assert!(!dir.exists());

        // As after SIGKILL: the files are there, and no process holds the lock.
        DirBuilder::new().mode(0o700).create(&dir).unwrap();
        fs::write(dir.join(LOCK), "").unwrap();
        fs::write(dir.join("eu-1.log"), "old").unwrap();
        fs::create_dir(dir.join("keys")).unwrap();
        let workdir = WorkDir::lock(dir.clone()).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "only the lock is left");
        drop(workdir);
    }

    #[test]
    fn rejects_shared_directory_and_symlink() {
        let base = tempfile::TempDir::new().unwrap();
        let dir = base.path().join("demo");
        fs::create_dir(&dir).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(matches!(WorkDir::lock(dir.clone()), Err(Failure::Settings(_))));
        let link = base.path().join("link");
        std::os::unix::fs::symlink(base.path(), &link).unwrap();
        assert!(matches!(WorkDir::lock(link), Err(Failure::Settings(_))));
    }
}
