//! Snapshots for warm restarts: peers are written to disk while the node serves, and restored when the node or an owner
//! restarts.
//!
//! Each owner has one file: a base with all its records, followed by a log of changes. Owners buffer their changes, and
//! a single thread appends them and compacts the files. See `docs/design/snapshots.md`.

mod base;
mod context;
mod dir;
mod file;
mod format;
#[cfg(test)]
mod frozen;
mod log;
mod replay;
mod restore;
mod sealed;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Clock;
use tidings_common::disk::DiskMonitor;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::context::RefillTrigger;
use self::context::{Context, Control, Stop};
pub use self::dir::{DataDir, DataDirError};
pub(crate) use self::log::ChangeLog;
pub use self::sealed::SnapshotKey;
use self::writer::SnapshotWriter;
use crate::access::Emergency;
use crate::partition::Owners;

/// Timeout for writing the last changes at shutdown.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct SnapshotConfig {
    /// Time between syncs, and between attempts after an error.
    pub interval: Duration,
    /// Source of the current peer TTL.
    pub emergency: Arc<Emergency>,
    /// Encryption key; `None` writes plaintext files.
    pub key: Option<SnapshotKey>,
}

/// Snapshot counters since node startup, and statistics of the last sync.
#[derive(Debug, Default)]
pub struct SnapshotStatus {
    /// Unix time in milliseconds up to which all changes are synced; 0 before the first sync.
    pub last_millis: AtomicU64,
    /// Duration of the last compaction.
    pub last_duration_millis: AtomicU64,
    /// Size of the files at the last sync.
    pub last_bytes: AtomicU64,
    /// Peers and tombstones at the last sync.
    pub last_records: AtomicU64,
    /// Failed writes of a file.
    pub errors: AtomicU64,
    /// Records restored at startup and after owner restarts.
    pub restored_records: AtomicU64,
    /// Corrupt files found during restores.
    pub corrupt_files: AtomicU64,
    /// Files with damage, found during restores or by the scrub. Unlike `corrupt_files`, it excludes wrong keys.
    pub damaged_files: AtomicU64,
    /// Size of the data directory's file system at the last sync.
    pub disk_bytes: AtomicU64,
    /// Space available to this process on the data directory's file system at the last sync.
    pub disk_available_bytes: AtomicU64,
    /// Times each round of the thread, which includes its visits to the owners.
    pub writes: DiskMonitor,
}

/// Handle to the snapshot thread. Dropping it stops the thread without writing the last changes.
pub struct Snapshots {
    control: Arc<Control>,
    restored: Option<oneshot::Receiver<()>>,
    exited: CancellationToken,
}

impl Snapshots {
    /// Starts the thread, which first restores existing snapshots.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(
        config: SnapshotConfig,
        dir: DataDir,
        owners: Arc<Owners>,
        clock: Arc<dyn Clock>,
        RefillTrigger(control): RefillTrigger,
    ) -> std::io::Result<Self> {
        let context = Context { config, dir, owners, clock, control: control.clone() };
        let (restored, restored_receiver) = oneshot::channel();
        let exited = CancellationToken::new();
        control.attach(exited.clone());
        let exit_guard = exited.clone().drop_guard();
        std::thread::Builder::new().name("snapshot".into()).spawn(move || {
            let _exit_guard = exit_guard;
            let writer = SnapshotWriter::restore(context);
            // The receiver may be gone.
            let _ = restored.send(());
            writer.run();
        })?;
        Ok(Self { control, restored: Some(restored_receiver), exited })
    }

    /// Waits for the initial restore. A hung owner cannot block this, because every visit has a timeout.
    pub async fn restored(&mut self) {
        if let Some(restored) = self.restored.take() {
            // An error means that the thread panicked, which the panic hook has reported.
            let _ = restored.await;
        }
    }

    /// Completes when the thread has returned or panicked.
    pub fn exited(&self) -> impl Future<Output = ()> + use<> {
        self.exited.clone().cancelled_owned()
    }

    pub fn status(&self) -> &Arc<SnapshotStatus> {
        &self.control.status
    }

    /// Writes the last changes and stops the thread. Times out after ten seconds.
    pub async fn finish(self) {
        let errors = self.control.status.errors.load(Relaxed);
        self.control.stop(Stop::AfterSync);
        let ended = timeout(FINISH_TIMEOUT, self.exited.cancelled()).await;
        if ended.is_err() || self.control.status.errors.load(Relaxed) != errors {
            tracing::warn!("cannot complete the snapshot; the next start will lack the latest changes");
        }
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        self.control.stop(Stop::Immediately);
    }
}
