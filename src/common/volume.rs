//! The disk that holds a node's data. It is injected, so that the simulation can fill, stall and damage it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::num::NonZero;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{Advice, FallocateFlags};
use tokio::sync::oneshot;

use crate::identity::Label;
use crate::task::{BoxFuture, run_blocking};

/// Name of the file that holds reserved space.
pub const RESERVE_FILE: &str = "reserve";
/// Name of the file that the user of a directory keeps locked.
pub const LOCK_FILE: &str = "lock";

/// Blocking work that accesses a [`Volume`].
pub type Work = Box<dyn FnOnce() + Send>;

/// Exclusive use of a directory, which ends when this is dropped.
pub type Lock = Box<dyn Send + Sync>;

/// An open file on a [`Volume`]. All methods block, and fail with the error of the operating system.
#[expect(clippy::missing_errors_doc, reason = "the same for all")]
pub trait File: Send + Sync {
    /// Returns the length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Fills `bytes`, apart from those behind the end of the file.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes`. They are not durable until [`sync`](Self::sync) has returned.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates or extends the file.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> io::Result<()>;

    /// Drops a range from the page cache, so that the next read gets it from the disk.
    fn uncache(&self, _offset: u64, _len: u64) {}

    /// Whether the file has not been deleted or replaced since it was opened.
    fn is_linked(&self) -> bool {
        true
    }
}

/// A place for files. Their names have the form `directory/file`.
pub trait Volume: Send + Sync + 'static {
    /// Creates a directory if it is missing, and locks it against other users.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if it is locked, and others if it cannot be created.
    fn lock(&self, directory: &str) -> io::Result<Lock>;

    /// Returns the names of the files in a directory, without the directory's own.
    ///
    /// # Errors
    /// If it is unreadable.
    fn list(&self, directory: &str) -> io::Result<Vec<String>>;

    /// Opens a file, and creates it durably if it is missing.
    ///
    /// # Errors
    /// If it cannot be opened for writing.
    fn file(&self, name: &str) -> io::Result<Box<dyn File>>;

    /// Deletes a file.
    ///
    /// # Errors
    /// If it is missing or cannot be deleted.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns the label that its logs carry. Without one, each keeps the label that it has.
    fn label(&self) -> Option<Label> {
        None
    }

    /// Returns the path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }

    /// Returns the free space in bytes.
    fn available(&self) -> u64 {
        u64::MAX
    }

    /// Sets aside this many bytes, so that other writers cannot use them. Zero releases them.
    ///
    /// # Errors
    /// If there is not enough space.
    fn reserve(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// Runs `work` without blocking the runtime. A panic is propagated.
    fn execute(&self, work: Work) -> BoxFuture<'_, ()> {
        Box::pin(run_blocking(work))
    }
}

impl dyn Volume {
    /// Runs `work` without blocking the runtime, and returns its result. A panic is propagated.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, mut result) = oneshot::channel();
        self.execute(Box::new(move || _ = sender.send(work()))).await;
        result.try_recv().expect("the work has completed")
    }
}

/// A directory. Its files are created with mode 0600.
pub struct Directory(pub PathBuf);

impl Volume for Directory {
    fn lock(&self, directory: &str) -> io::Result<Lock> {
        let path = self.path(directory);
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => sync_parent(&path)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        // NFS locks only files that are open for writing.
        let file = open_private(&path.join(LOCK_FILE))?;
        file.try_lock()?;
        Ok(Box::new(file))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(self.path(directory))?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn file(&self, name: &str) -> io::Result<Box<dyn File>> {
        let path = self.path(name);
        let file = open_private(&path)?;
        if file.metadata()?.len() == 0 {
            sync_parent(&path)?;
        }
        Ok(Box::new(file))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn available(&self) -> u64 {
        rustix::fs::statvfs(&self.0).map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        let file = open_private(&self.path(RESERVE_FILE))?;
        if bytes == 0 {
            return file.set_len(0);
        }
        Ok(rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?)
    }
}

fn open_private(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().create(true).truncate(false).read(true).write(true).mode(0o600).open(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    fs::File::open(path.parent().unwrap_or(path))?.sync_all()
}

impl File for fs::File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        match self.read_exact_at(bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            result => result,
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        Self::set_len(self, len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn uncache(&self, offset: u64, len: u64) {
        // Without it, a scrub verifies the cache.
        let _ = rustix::fs::fadvise(self, offset, NonZero::new(len), Advice::DontNeed);
    }

    fn is_linked(&self) -> bool {
        !self.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }
}

/// Files in memory, for a node without a data directory. Nothing is locked.
#[derive(Debug, Default)]
pub struct Memory(Mutex<BTreeMap<String, MemoryFile>>);

#[derive(Clone, Debug, Default)]
struct MemoryFile(Arc<Mutex<Vec<u8>>>);

impl File for MemoryFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.lock().len() as u64)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let contents = self.0.lock();
        let available = contents.get(offset as usize..).unwrap_or_default();
        let len = available.len().min(bytes.len());
        bytes[..len].copy_from_slice(&available[..len]);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut contents = self.0.lock();
        let end = offset as usize + bytes.len();
        if contents.len() < end {
            contents.resize(end, 0);
        }
        contents[offset as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.lock().resize(len as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Volume for Memory {
    fn lock(&self, _: &str) -> io::Result<Lock> {
        Ok(Box::new(()))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{directory}/");
        Ok(self.0.lock().keys().filter_map(|name| name.strip_prefix(&prefix)).map(String::from).collect())
    }

    fn file(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(self.0.lock().entry(name.into()).or_default().clone()))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().remove(name).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }
}
