//! Snapshots for warm restarts: peers are written to disk while the node serves, and restored when the node or an owner
//! restarts.
//!
//! Each owner has one file: a base with all its records, followed by a log of changes. Owners buffer their changes, and
//! a single thread appends them and compacts the files. See `docs/design/replication.md`.

mod dir;
mod file;
mod format;
#[cfg(test)]
mod frozen;
mod log;
mod restore;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tidings_common::clock::{Clock, Now, Uptime};
use tidings_common::disk::DiskMonitor;
use tidings_swarm::Totals;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::writer::SnapshotWriter;
use crate::access::Emergency;
use crate::partition::{OwnerHandle, OwnerMessage, Owners, Partitions};

pub use self::dir::{DataDir, DataDirError};
pub use self::format::SnapshotKey;
pub(crate) use self::log::ChangeLog;

/// Timeout for writing the last changes at shutdown.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout after which a visited owner is considered failed.
const VISIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest step of the wall clock across which a file is continued.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(5);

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

    /// Writes the last changes and stops the thread. Returns whether that succeeded within ten seconds.
    pub async fn finish(self) -> bool {
        let errors = self.control.status.errors.load(Relaxed);
        self.control.stop(Stop::AfterSync);
        let ended = timeout(FINISH_TIMEOUT, self.exited.cancelled()).await;
        let status = &self.control.status;
        let is_complete = ended.is_ok() && status.errors.load(Relaxed) == errors && status.writes.error().is_none();
        if !is_complete {
            tracing::warn!("cannot complete the snapshot; the next start will lack the latest changes");
        }
        is_complete
    }

    /// Stops the thread and deletes the snapshots, whose addresses nothing would expire once the node has left. It waits
    /// for ten seconds at most.
    pub async fn delete(self) {
        self.control.stop(Stop::AndDelete);
        if timeout(FINISH_TIMEOUT, self.exited.cancelled()).await.is_err() {
            tracing::warn!(event = "snapshots_kept", "the disk is too slow to delete the snapshots");
        }
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        self.control.stop(Stop::Immediately);
    }
}

/// State shared by the snapshot writer and restorer.
pub(crate) struct Context {
    pub config: SnapshotConfig,
    pub dir: DataDir,
    pub owners: Arc<Owners>,
    pub clock: Arc<dyn Clock>,
    pub control: Arc<Control>,
}

impl Context {
    pub(crate) fn uptime(&self) -> Uptime {
        self.clock.uptime()
    }

    pub(crate) fn peer_ttl(&self) -> Duration {
        Duration::from_secs(self.config.emergency.peer_ttl(self.uptime()).into())
    }
}

/// Returns the number of peers and tombstones.
fn records(totals: Totals) -> u64 {
    totals.records() as u64
}

/// Runs a closure on an owner and blocks for its result; `None` if the owner fails.
///
/// Unlike [`Owners::visit`], this needs no runtime and never switches to a restarted owner in the middle of a copy.
fn visit_blocking<T: Send + 'static>(
    handle: &OwnerHandle,
    visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
) -> Option<T> {
    let (reply, receiver) = std::sync::mpsc::sync_channel(1);
    let message = OwnerMessage::Visit(super::owner::Visit(Box::new(move |partitions, now| {
        // The caller may have timed out.
        let _ = reply.send(visit(partitions, now));
    })));
    handle.send_beyond_limit(message).ok()?;
    receiver.recv_timeout(VISIT_TIMEOUT).ok()
}

/// Shutdown mode of the snapshot thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    AfterSync,
    AndDelete,
    Immediately,
}

#[derive(Default)]
struct Requests {
    stop: Option<Stop>,
    refills: Vec<DropGuard>,
    /// An owner has changes for the idle thread.
    is_woken: bool,
    /// Cancelled when the thread exits; `None` if it was never started.
    exited: Option<CancellationToken>,
}

/// Control channel to the snapshot thread.
#[derive(Default)]
pub(crate) struct Control {
    requests: Mutex<Requests>,
    requested: Condvar,
    pub status: Arc<SnapshotStatus>,
}

/// Requests that ended a wait. Neither field is set on timeout.
pub(crate) struct Wakeup {
    pub stop: Option<Stop>,
    /// One per replaced owner. Dropping them reports that the owners are restored.
    pub refills: Vec<DropGuard>,
}

impl Control {
    /// Accepts refill requests until `exited` is cancelled.
    pub(crate) fn attach(&self, exited: CancellationToken) {
        self.requests.lock().exited = Some(exited);
    }

    pub(crate) fn stop(&self, stop: Stop) {
        self.requests.lock().stop = Some(stop);
        self.requested.notify_all();
    }

    /// Ends the current or the next wait.
    pub(crate) fn wake(&self) {
        self.requests.lock().is_woken = true;
        self.requested.notify_all();
    }

    /// Waits up to `pause` for a request. A stop request is never cleared.
    pub(crate) fn wait(&self, pause: Duration) -> Wakeup {
        let mut requests = self.requests.lock();
        if requests.stop.is_none() && requests.refills.is_empty() && !requests.is_woken {
            self.requested.wait_for(&mut requests, pause);
        }
        requests.is_woken = false;
        Wakeup { stop: requests.stop, refills: std::mem::take(&mut requests.refills) }
    }
}

/// Wakes the thread when an owner was replaced. Cheap to clone.
#[derive(Clone, Default)]
pub struct RefillTrigger(Arc<Control>);

impl RefillTrigger {
    /// Requests that restarted owners be restored from their snapshots. Returns a token that is cancelled when that has
    /// ended, or `None` if there is no snapshot thread.
    pub fn request(&self) -> Option<CancellationToken> {
        let mut requests = self.0.requests.lock();
        let ended = requests.exited.as_ref().filter(|exited| !exited.is_cancelled())?.child_token();
        requests.refills.push(ended.clone().drop_guard());
        self.0.requested.notify_all();
        Some(ended)
    }
}
