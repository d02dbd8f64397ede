//! Atomic, durable file writes.
//!
//! Content is written under a temporary name, synced and renamed, so a full disk or power loss never leaves a partial
//! file. Files have mode 0600 and directories 0700.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// File name extension of staged files.
pub const TEMPORARY: &str = "new";

/// Files and directories written under temporary names. Dropping it removes anything not yet published.
#[derive(Debug, Default)]
pub struct Staged {
    /// Pairs of temporary and final paths.
    moves: Vec<(PathBuf, PathBuf)>,
    /// Directories that are removed once their files have moved.
    emptied: Vec<PathBuf>,
}

impl Staged {
    /// Stages a file that replaces `path` when published.
    pub fn file(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        let staged = temporary(path);
        self.moves.push((staged.clone(), path.to_owned()));
        write(&staged, content)
    }

    /// Stages a directory of `(name, content)` files and returns its temporary path.
    ///
    /// An existing directory may be a mount point, so it is kept and the files are moved into it one by one, in order.
    pub fn dir(&mut self, path: &Path, files: &[(&str, &str)]) -> io::Result<PathBuf> {
        let exists = path.is_dir();
        // Stage inside the directory, because rename cannot cross file systems.
        let staged = if exists { path.join(TEMPORARY) } else { temporary(path) };
        remove(&staged)?;
        if exists {
            self.emptied.push(staged.clone());
            self.moves.extend(files.iter().map(|(name, _)| (staged.join(name), path.join(name))));
        } else {
            self.moves.push((staged.clone(), path.to_owned()));
        }
        make_dir(&staged)?;
        for (name, content) in files {
            write(&staged.join(name), content.as_bytes())?;
        }
        sync_dir(&staged)?;
        Ok(staged)
    }

    /// Renames everything into place, in staging order.
    ///
    /// # Errors
    /// Fails if a rename or sync fails. Earlier renames are not rolled back.
    pub fn publish(mut self) -> io::Result<()> {
        for (staged, path) in &self.moves {
            fs::rename(staged, path)?;
        }
        for (_, path) in std::mem::take(&mut self.moves) {
            sync_dir(parent(&path))?;
        }
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // Best effort: the next attempt overwrites leftovers.
        let staged = self.moves.iter().map(|(staged, _)| staged);
        for path in staged.chain(&self.emptied) {
            let _ = remove(path);
        }
    }
}

/// Atomically creates or replaces the file at `path`.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut staged = Staged::default();
    staged.file(path, content)?;
    staged.publish()
}

/// Creates a file with mode 0600, or truncates an existing one.
pub fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)
}

/// Creates a directory and any missing parents with mode 0700.
pub fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Syncs a directory, making renames in it durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns whether a file is world-readable or world-writable; `false` if it cannot be inspected.
pub fn is_exposed(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o006 != 0)
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = create(path)?;
    // A file that an earlier attempt left behind may have another mode.
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    file.write_all(content)?;
    file.sync_all()
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension(TEMPORARY)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn drop_removes_unpublished_files() {
        let dir = tempfile::tempdir().unwrap();
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        fs::write(&a, "old").unwrap();
        let mut staged = Staged::default();
        staged.file(&a, b"new").unwrap();
        staged.dir(&b, &[("one", "1"), ("two", "2")]).unwrap();
        drop(staged);
        assert_eq!((names(dir.path()), fs::read(&a).unwrap()), (vec!["a".into()], b"old".into()));
        assert!(replace(&dir.path().join("missing/a"), b"").is_err());
    }

    #[test]
    fn publish_sets_modes_and_replaces_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let a = dir.path().join("a");
        let b = dir.path().join("b");
        fs::write(dir.path().join("a.new"), "half of a longer text").unwrap();
        fs::create_dir(dir.path().join("b.new")).unwrap();
        fs::write(dir.path().join("b.new/three"), "3").unwrap();
        let mut staged = Staged::default();
        staged.file(&a, b"whole").unwrap();
        staged.dir(&b, &[("one", "1")]).unwrap();
        staged.publish().unwrap();
        assert_eq!((names(dir.path()), names(&b)), (vec!["a".into(), "b".into()], vec!["one".into()]));
        assert_eq!(fs::read(&a).unwrap(), b"whole");
        for (path, mode) in [(&a, 0o600), (&b, 0o700), (&b.join("one"), 0o600)] {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, mode, "{}", path.display());
        }
    }

    #[test]
    fn existing_directory_is_updated_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("one", "1"), ("two", "2")];
        let inode = || fs::metadata(dir.path()).unwrap().ino();
        let before = inode();
        fs::write(dir.path().join("one"), "old").unwrap();
        fs::create_dir(dir.path().join("new")).unwrap();
        fs::write(dir.path().join("new/three"), "left by a crash").unwrap();
        let mut staged = Staged::default();
        assert_eq!(names(&staged.dir(dir.path(), &files).unwrap()), ["one", "two"]);
        drop(staged);
        assert_eq!((names(dir.path()), fs::read(dir.path().join("one")).unwrap()), (vec!["one".into()], b"old".into()));

        let mut staged = Staged::default();
        staged.dir(dir.path(), &files).unwrap();
        staged.publish().unwrap();
        assert_eq!((names(dir.path()), inode()), (vec!["one".into(), "two".into()], before));
        assert_eq!(fs::read(dir.path().join("one")).unwrap(), b"1");
    }
}
