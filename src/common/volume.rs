//! The disk that holds a node's databases. It is injected, so that the simulation can fill, stall and damage it.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::mpsc;

use redb::backends::InMemoryBackend;
use redb::{Builder, DatabaseError};
use rustix::fs::FallocateFlags;

/// Name of the file that holds reserved space.
pub const RESERVE_FILE: &str = "reserve";

/// Blocking work that accesses a [`Volume`].
pub type Work = Box<dyn FnOnce() + Send>;

/// A place for database files.
pub trait Volume: Send + Sync + 'static {
    /// Opens a database, creating it if its file is missing or empty.
    ///
    /// # Errors
    /// If the file is locked, unreadable or corrupt.
    fn open(&self, name: &str, builder: &Builder) -> Result<redb::Database, DatabaseError>;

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
    fn execute(&self, work: Work) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(run_blocking(work))
    }
}

impl dyn Volume {
    /// Runs `work` without blocking the runtime, and returns its result. A panic is propagated.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = mpsc::sync_channel(1);
        self.execute(Box::new(move || _ = sender.send(work()))).await;
        result.try_recv().expect("the work has completed")
    }
}

/// A directory. Its files are created with mode 0600.
pub struct Directory(pub PathBuf);

impl Volume for Directory {
    fn open(&self, name: &str, builder: &Builder) -> Result<redb::Database, DatabaseError> {
        let path = self.path(name);
        let file = open_private(&path)?;
        let is_new = file.metadata()?.len() == 0;
        builder.create(path).inspect_err(|error| {
            // On a full disk, redb leaves a file without a header, which it would refuse from then on.
            if is_new && !matches!(error, DatabaseError::DatabaseAlreadyOpen) {
                let _ = file.set_len(0);
            }
        })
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
    OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)
}

/// Memory, which is lost with the database that uses it.
pub struct Memory;

impl Volume for Memory {
    fn open(&self, _: &str, builder: &Builder) -> Result<redb::Database, DatabaseError> {
        builder.create_with_backend(InMemoryBackend::new())
    }
}

/// Runs blocking work on tokio's blocking pool, propagating a panic to the caller.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down and is about to drop the caller.
        Err(_) => std::future::pending().await,
    }
}
