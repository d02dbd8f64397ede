//! Locking and file layout of the data directory.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use tidings_common::files;
use tidings_common::format::{self, FormatError, NewerFormat};
use tidings_common::identity::Label;
use tidings_protocol::health_check;

use super::format::{FrameReader, SnapshotError};
use crate::partition::record_codec;

/// The file that says whose peers the snapshots hold.
const LABEL_FILE: &str = "site";
/// Maximum number of corrupt files retained for inspection.
const MAX_CORRUPT_FILES: usize = 3;
/// Corrupt files are deleted after a week.
const CORRUPT_RETENTION_MILLIS: u64 = 7 * 24 * 3600 * 1000;

/// Error returned by [`DataDir::open`].
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot write to {}: {error}; give the node's user all files in it, or set node.data_dir to another directory", path.display())]
    Unusable { path: PathBuf, error: io::Error },
    #[error("the data directory {} is in use by another node; stop that node, or set node.data_dir to another directory", path.display())]
    InUse { path: PathBuf },
    #[error("cannot read {}: {error}; check its permissions and the disk", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Newer(NewerFormat),
}

/// A data directory that is locked as long as this value lives.
#[derive(Debug)]
pub struct DataDir {
    snapshots: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it does not exist, and locks it.
    ///
    /// # Errors
    /// Fails if the directory is from a newer release, is not writable, or is locked by another node.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let unusable = |error| DataDirError::Unusable { path: path.to_owned(), error };
        format::check_dir(path).map_err(|error| match error {
            FormatError::Newer(newer) => DataDirError::Newer(newer),
            FormatError::Unreadable { error, .. } => unusable(error),
        })?;
        let snapshots = path.join("snapshot");
        fs::create_dir_all(&snapshots).map_err(unusable)?;
        let lock_path = path.join("lock");
        let lock = File::options().create(true).truncate(false).write(true).open(&lock_path);
        let lock = lock.map_err(|error| DataDirError::Unusable { path: lock_path, error })?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => DataDirError::InUse { path: path.to_owned() },
            TryLockError::Error(error) => unusable(error),
        })?;
        format::mark_dir(path).map_err(unusable)?;
        let dir = Self { snapshots, _lock: lock };
        dir.prepare().map_err(|error| DataDirError::Unusable { path: dir.snapshots.clone(), error })?;
        Ok(dir)
    }

    /// Removes temporary files left by a crash, and verifies that files can be created.
    fn prepare(&self) -> io::Result<()> {
        for (_, path) in self.numbered(".snap.tmp")? {
            fs::remove_file(path)?;
        }
        self.create(0)?;
        fs::remove_file(self.temporary(0))
    }

    /// Labels the snapshots, and deletes them if they are known to have another label: their peers must not reach another
    /// cluster's clients. A lost or damaged label proves nothing.
    ///
    /// # Errors
    /// Fails if the label is not readable, or the directory is not writable.
    pub fn claim(&self, label: Label) -> Result<(), DataDirError> {
        let path = self.snapshots.join(LABEL_FILE);
        // These words are a part of the stored format, so they must not follow those of messages.
        let text = with_checksum(&format!("{} site {}", label.mode, label.id));
        let found = match fs::read(&path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(DataDirError::Unreadable { path, error }),
        };
        if found == text {
            return Ok(());
        }
        let is_foreign = found.lines().next().is_some_and(|other| with_checksum(other) == found);
        let relabel = || {
            if is_foreign {
                for (_, file) in self.numbered(".snap")? {
                    tracing::info!(event = "snapshot_dropped", file = %file.display(), "not a snapshot of the {label}");
                    fs::remove_file(file)?;
                }
            }
            files::sync_dir(&self.snapshots)?;
            files::replace(&path, text.as_bytes())
        };
        relabel().map_err(|error| DataDirError::Unusable { path: self.snapshots.clone(), error })
    }

    /// Creates an owner's temporary file. It is private to this user, because it maps peer addresses to torrents.
    pub fn create(&self, number: usize) -> io::Result<File> {
        files::create(&self.temporary(number))
    }

    /// Returns the total and available bytes of the file system.
    ///
    /// # Errors
    /// Fails if `statvfs` fails.
    pub fn disk(&self) -> io::Result<(u64, u64)> {
        let disk = rustix::fs::statvfs(&self.snapshots)?;
        Ok((disk.f_frsize.saturating_mul(disk.f_blocks), disk.f_frsize.saturating_mul(disk.f_bavail)))
    }

    /// Returns the path of an owner's snapshot.
    pub fn snapshot(&self, owner: usize) -> PathBuf {
        self.snapshots.join(format!("owner-{owner}.snap"))
    }

    /// Returns the path of an owner's unpublished snapshot.
    pub fn temporary(&self, owner: usize) -> PathBuf {
        self.snapshots.join(format!("owner-{owner}.snap.tmp"))
    }

    /// Lists the numbers of all snapshots in ascending order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn list(&self) -> io::Result<Vec<usize>> {
        Ok(self.numbered(".snap")?.into_iter().map(|(number, _)| number).collect())
    }

    /// Whether a snapshot may have the record of a client. One that is encrypted or unreadable may.
    pub fn may_have_peers(&self) -> bool {
        let has_peers = |number: usize| -> Result<bool, SnapshotError> {
            let mut frames = FrameReader::open(File::open(self.snapshot(number))?, None)?;
            while let Some(frame) = frames.read()? {
                let mut swarms = record_codec::swarms(&frame.batch);
                if !swarms.all(|swarm| swarm.is_ok_and(|swarm| health_check::is_probe(&swarm.info_hash))) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        !self.list().is_ok_and(|numbers| numbers.into_iter().all(|number| matches!(has_peers(number), Ok(false))))
    }

    /// Replaces an owner's snapshot with its temporary file, which must already be synced.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed or the directory cannot be synced.
    pub fn publish(&self, owner: usize) -> io::Result<()> {
        fs::rename(self.temporary(owner), self.snapshot(owner))?;
        files::sync_dir(&self.snapshots)
    }

    /// Removes a temporary file. Errors are ignored, since the next compaction overwrites the file.
    pub(crate) fn discard(&self, owner: usize) {
        let _ = fs::remove_file(self.temporary(owner));
    }

    /// Gives a snapshot, if it exists, a number beyond those of the `owners`, so that none of them replaces it.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed or the directory cannot be read or synced.
    pub(crate) fn retire(&self, number: usize, owners: usize) -> io::Result<()> {
        let taken = self.list()?;
        if number < owners
            && taken.contains(&number)
            && let Some(free) = (owners..usize::MAX).find(|free| !taken.contains(free))
        {
            fs::rename(self.snapshot(number), self.snapshot(free))?;
            files::sync_dir(&self.snapshots)?;
        }
        Ok(())
    }

    /// Removes the snapshots with the selected numbers. Errors are ignored, since callers repeat the removal.
    pub(crate) fn remove(&self, selects: impl Fn(usize) -> bool) {
        let selected = self.list().unwrap_or_default().into_iter().filter(|number| selects(*number));
        for number in selected {
            let _ = fs::remove_file(self.snapshot(number));
        }
    }

    /// Removes every file that has peers, including the unpublished and the corrupt ones.
    ///
    /// # Errors
    /// Fails if the directory cannot be read or synced, or a file cannot be removed.
    pub(crate) fn remove_all(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.snapshots)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b"owner-") {
                fs::remove_file(entry.path())?;
            }
        }
        files::sync_dir(&self.snapshots)
    }

    /// Renames a corrupt snapshot for later inspection, and prunes older corrupt files. Returns the new path.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed or the directory cannot be read.
    pub(crate) fn quarantine(&self, owner: usize, wall_millis: u64) -> io::Result<PathBuf> {
        let quarantined = self.snapshots.join(format!("owner-{owner}.snap.corrupt-{wall_millis}"));
        fs::rename(self.snapshot(owner), &quarantined)?;
        self.remove_old_corrupt(wall_millis)?;
        Ok(quarantined)
    }

    /// Prunes corrupt files beyond the retention limits. `wall_millis` is the current Unix time.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub(crate) fn remove_old_corrupt(&self, wall_millis: u64) -> io::Result<()> {
        let mut corrupt = Vec::new();
        for entry in fs::read_dir(&self.snapshots)? {
            let path = entry?.path();
            let time = path.to_str().and_then(|path| path.rsplit_once(".corrupt-")?.1.parse::<u64>().ok());
            corrupt.extend(time.map(|time| (time, path)));
        }
        corrupt.sort_unstable_by(|a, b| b.cmp(a));
        let is_old = |time: u64| time.saturating_add(CORRUPT_RETENTION_MILLIS) < wall_millis;
        for (rank, (time, path)) in corrupt.iter().enumerate() {
            if rank >= MAX_CORRUPT_FILES || is_old(*time) {
                let _ = fs::remove_file(path);
            }
        }
        Ok(())
    }

    fn numbered(&self, suffix: &str) -> io::Result<Vec<(usize, PathBuf)>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.snapshots)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            let number = name.and_then(|name| name.strip_prefix("owner-")?.strip_suffix(suffix)?.parse().ok());
            found.extend(number.map(|number| (number, path)));
        }
        found.sort_unstable();
        Ok(found)
    }
}

/// Returns `line`, followed by a line with its checksum.
fn with_checksum(line: &str) -> String {
    format!("{line}\n{:08x}\n", crc32fast::hash(line.as_bytes()))
}

#[cfg(test)]
mod tests {
    use tidings_common::identity::Mode;

    use super::*;

    #[test]
    fn directory_lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/data");
        let first = DataDir::open(&path).unwrap();
        assert!(matches!(DataDir::open(&path), Err(DataDirError::InUse { .. })));
        drop(first);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn drops_snapshots_with_another_label() {
        let tempdir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(tempdir.path()).unwrap();
        let public = Label::default();
        let private = Label { mode: Mode::Private, ..public };
        dir.claim(public).unwrap();
        for (label, is_kept) in [(private, false), (private, true), (public, false)] {
            fs::write(dir.snapshot(0), "peers").unwrap();
            dir.claim(label).unwrap();
            assert_eq!(dir.snapshot(0).exists(), is_kept, "{label}");
        }
    }

    #[test]
    fn keeps_snapshots_whose_label_is_damaged_unreadable_or_lost() {
        let tempdir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(tempdir.path()).unwrap();
        let path = dir.snapshots.join(LABEL_FILE);
        fs::write(dir.snapshot(0), "peers").unwrap();
        dir.claim(Label::default()).unwrap();
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            fs::write(&path, damaged).unwrap();
            dir.claim(Label::default()).unwrap();
            assert_eq!(fs::read(&path).unwrap(), intact);
        }
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(matches!(dir.claim(Label::default()), Err(DataDirError::Unreadable { .. })));
        assert!(dir.snapshot(0).exists());
    }

    #[test]
    fn rejects_non_directory_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "").unwrap();
        let error = DataDir::open(&path).unwrap_err().to_string();
        assert!(error.starts_with("cannot write to") && error.contains("node.data_dir"), "{error}");
    }

    #[test]
    fn retains_last_three_corrupt_files() {
        let tempdir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(tempdir.path()).unwrap();
        for time in 8..14 {
            let owner = (time % 2) as usize;
            fs::write(dir.snapshot(owner), "x").unwrap();
            dir.quarantine(owner, time).unwrap();
        }
        let names = || {
            let entries = fs::read_dir(&dir.snapshots).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort_unstable();
            names
        };
        assert_eq!(names(), ["owner-0.snap.corrupt-12", "owner-1.snap.corrupt-11", "owner-1.snap.corrupt-13"]);
        dir.remove_old_corrupt(CORRUPT_RETENTION_MILLIS + 13).unwrap();
        assert_eq!(names(), ["owner-1.snap.corrupt-13"]);
    }
}
