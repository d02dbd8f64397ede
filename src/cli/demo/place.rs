//! The directory of a demo: keys, settings, logs and its socket. There is one for each user, so that a second terminal finds it.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use rustix::process::geteuid;

use crate::failure::Failure;

const LOCK: &str = "lock";
/// Attempts to lock a directory that another demo removes at the same time.
const ATTEMPTS: u32 = 10;

/// The locked directory of a running demo. It is removed on drop.
pub(super) struct Place {
    pub dir: PathBuf,
    _lock: File,
}

/// Where this user's demo is: in the runtime directory, or else in the one for temporary files.
pub(super) fn dir() -> PathBuf {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    match runtime.filter(|dir| dir.is_absolute() && dir.is_dir()) {
        Some(runtime) => runtime.join("tidings-demo"),
        None => std::env::temp_dir().join(format!("tidings-demo-{}", geteuid().as_raw())),
    }
}

/// The socket of the demo in a directory.
pub(super) fn socket(dir: &Path) -> PathBuf {
    dir.join("socket")
}

impl Place {
    /// Takes the directory, and removes what a demo that was killed has left there.
    ///
    /// # Errors
    /// Another demo of this user runs, or the directory cannot be used.
    pub(super) fn take(dir: PathBuf) -> Result<Self, Failure> {
        let failed = || format!("cannot use the directory {}", dir.display());
        for _ in 0..ATTEMPTS {
            match DirBuilder::new().mode(0o700).create(&dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(error).with_context(failed)?;
                }
                _ => check_owner(&dir)?,
            }
            let path = dir.join(LOCK);
            let lock = match File::options().create(true).truncate(false).write(true).open(&path) {
                // Removed by the other demo, which has just ended.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other.with_context(failed)?,
            };
            match lock.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => {
                    return Err(Failure::Settings(anyhow!(
                        "a demo of yours runs already: see it with `tidings demo status`, or end it with `tidings demo quit`"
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
        Err(Failure::Run(anyhow!("other demos start and end in {} all the time: try again", dir.display())))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // The next demo removes what cannot be removed now.
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Refuses a directory that another user owns or can enter, as it will hold keys.
fn check_owner(dir: &Path) -> Result<(), Failure> {
    let found = match fs::symlink_metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.with_context(|| format!("cannot use the directory {}", dir.display()))?,
    };
    if found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0 {
        return Ok(());
    }
    Err(Failure::Settings(anyhow!(
        "{} is not a directory that only you can use: remove it, or set XDG_RUNTIME_DIR to one that is",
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
    fn one_demo_at_a_time_and_leftovers_are_removed() {
        let base = tempfile::TempDir::new().unwrap();
        let dir = base.path().join("demo");
        let place = Place::take(dir.clone()).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().mode() & 0o777, 0o700);
        let refused = Place::take(dir.clone()).err().unwrap().to_string();
        assert!(refused.contains("tidings demo quit"), "{refused}");
        drop(place);
        assert!(!dir.exists());

        // As after SIGKILL: the files are there, and no process holds the lock.
        DirBuilder::new().mode(0o700).create(&dir).unwrap();
        fs::write(dir.join(LOCK), "").unwrap();
        fs::write(dir.join("eu-1.log"), "old").unwrap();
        fs::create_dir(dir.join("keys")).unwrap();
        let place = Place::take(dir.clone()).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "only the lock is left");
        drop(place);
    }

    #[test]
    fn a_directory_that_others_can_use_is_refused() {
        let base = tempfile::TempDir::new().unwrap();
        let dir = base.path().join("demo");
        fs::create_dir(&dir).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(matches!(Place::take(dir.clone()), Err(Failure::Settings(_))));
        let link = base.path().join("link");
        std::os::unix::fs::symlink(base.path(), &link).unwrap();
        assert!(matches!(Place::take(link), Err(Failure::Settings(_))));
    }
}
