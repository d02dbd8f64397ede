//! Files that appear whole or not at all, even when the disk is full or the power fails: written under another name, synced
//! and renamed. Only their owner can read them.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The extension that a file's name has until the file is published.
pub const TEMPORARY: &str = "new";

/// Files and directories that are on the disk but do not have their final names yet. Those that are not published are
/// removed.
#[derive(Debug, Default)]
pub struct Staged {
    /// Where each of them is, and its final name.
    moves: Vec<(PathBuf, PathBuf)>,
    /// Directories that are removed once their files have moved.
    emptied: Vec<PathBuf>,
}

impl Staged {
    /// Writes a file, which will replace the one at `path`.
    ///
    /// # Errors
    /// Those of the system calls.
    pub fn file(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        let staged = temporary(path);
        self.moves.push((staged.clone(), path.to_owned()));
        write(&staged, content)
    }

    /// Makes a directory with these files, given as names and contents, and returns where it is until it is published. If
    /// `path` is a directory, it may be a mount point, which cannot be replaced: it stays, and gets the files one by one, in
    /// their order.
    ///
    /// # Errors
    /// Those of the system calls.
    pub fn dir(&mut self, path: &Path, files: &[(&str, &str)]) -> io::Result<PathBuf> {
        let exists = path.is_dir();
        // A mount point is another file system, to which nothing can be renamed from outside.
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

    /// Gives all of them their final names, in the order in which they were added.
    ///
    /// # Errors
    /// Those of the system calls. Some may already have their final names then.
    pub fn publish(mut self) -> io::Result<()> {
        for (staged, path) in &self.moves {
            fs::rename(staged, path)?;
        }
        std::mem::take(&mut self.moves).iter().try_for_each(|(_, path)| sync_dir(parent(path)))
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // What cannot be removed is overwritten by the next attempt.
        let staged = self.moves.iter().map(|(staged, _)| staged);
        staged.chain(&self.emptied).for_each(|path| _ = remove(path));
    }
}

/// Writes a file, replacing the one at `path`.
///
/// # Errors
/// Those of the system calls.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut staged = Staged::default();
    staged.file(path, content)?;
    staged.publish()
}

/// Creates or empties a file that only its owner can read.
///
/// # Errors
/// Those of the system calls.
pub fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)
}

/// Makes a directory that only its owner can enter, and its missing parents.
///
/// # Errors
/// Those of the system calls.
pub fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Writes the names in a directory to the disk.
///
/// # Errors
/// Those of the system calls.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Whether all users of this host can read or change a file. `false` if that is unknown.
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
    fn what_is_not_published_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (dir.path().join("a"), dir.path().join("b"));
        fs::write(&a, "old").unwrap();
        let mut staged = Staged::default();
        staged.file(&a, b"new").unwrap();
        staged.dir(&b, &[("one", "1"), ("two", "2")]).unwrap();
        drop(staged);
        assert_eq!((names(dir.path()), fs::read(&a).unwrap()), (vec!["a".into()], b"old".into()));
        assert!(replace(&dir.path().join("missing/a"), b"").is_err());
    }

    #[test]
    fn what_is_published_is_private_and_replaces_what_a_crash_left() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (dir.path().join("a"), dir.path().join("b"));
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
    fn a_directory_that_exists_stays_and_gets_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let (files, inode) = ([("one", "1"), ("two", "2")], || fs::metadata(dir.path()).unwrap().ino());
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
