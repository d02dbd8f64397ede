//! Snapshots for warm restarts: peers are written to disk while the node serves, and restored when the node or an owner
//! restarts.
//!
//! A single thread copies one owner at a time in small steps, so only one step is held in memory. Steps are paced so
//! that a round over all owners takes half the snapshot interval. The files of a round are renamed together once all
//! are synced: after a change of thread count or placement key, one old file contains records of several owners, which
//! must not be lost between two renames.

mod context;
mod dir;
mod format;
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
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use self::context::RefillTrigger;
use self::context::{Context, Control, Stop};
pub(crate) use self::dir::{DataDir, DataDirError};
pub(crate) use self::sealed::SnapshotKey;
use self::writer::{FINAL_ROUND_TIMEOUT, SnapshotWriter};
use crate::access::Emergency;
use crate::partition::Owners;

#[derive(Clone, Debug)]
pub struct SnapshotConfig {
    /// Node ID written to file headers.
    pub node_id: String,
    /// Time between the starts of consecutive rounds.
    pub interval: Duration,
    /// Source of the current peer TTL.
    pub emergency: Arc<Emergency>,
    /// Encryption key; `None` writes plaintext files.
    pub key: Option<SnapshotKey>,
}

/// Snapshot counters since node startup, and statistics of the last round.
#[derive(Debug, Default)]
pub struct SnapshotStatus {
    /// Start of the last published round, as Unix time in milliseconds; 0 before the first.
    pub last_millis: AtomicU64,
    /// Duration of the last published round.
    pub last_duration_millis: AtomicU64,
    /// Bytes written by the last published round.
    pub last_bytes: AtomicU64,
    /// Records written by the last published round.
    pub last_records: AtomicU64,
    /// Rounds that failed for at least one owner.
    pub errors: AtomicU64,
    /// Records restored at startup and after owner restarts.
    pub restored_records: AtomicU64,
    /// Corrupt files found during restores.
    pub corrupt_files: AtomicU64,
    /// Size of the data directory's file system at the last round.
    pub disk_bytes: AtomicU64,
    /// Space available to this process on the data directory's file system at the last round.
    pub disk_available_bytes: AtomicU64,
}

/// Handle to the snapshot thread. Dropping it stops the thread without a final snapshot.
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
        let exit_guard = exited.clone().drop_guard();
        std::thread::Builder::new().name("snapshot".into()).spawn(move || {
            let _exit_guard = exit_guard;
            run(context, restored);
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

    /// Writes a final snapshot and stops the thread. Times out after ten seconds.
    pub async fn finish(self) {
        let errors = self.control.status.errors.load(Relaxed);
        self.control.stop(Stop::AfterLastRound);
        let ended = timeout(FINAL_ROUND_TIMEOUT, self.exited.cancelled()).await;
        if ended.is_err() || self.control.status.errors.load(Relaxed) != errors {
            tracing::warn!("no final snapshot was written; the next start will restore the previous snapshot");
        }
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        self.control.stop(Stop::Immediately);
    }
}

/// Runs until a stop is requested. `restored` is notified once everything is restored.
fn run(context: Context, restored: oneshot::Sender<()>) {
    let context = Arc::new(context);
    let interval = context.config.interval;
    let mut writer = SnapshotWriter::new(context.clone());
    writer.restorer.restore_all();
    // The receiver may be gone.
    let _ = restored.send(());

    let mut pause = interval;
    loop {
        match writer.restorer.wait(pause) {
            Some(Stop::Immediately) => return,
            Some(Stop::AfterLastRound) => break,
            None => {}
        }
        let began = context.uptime();
        writer.write_round(interval / 2);
        pause = interval.saturating_sub(context.uptime().saturating_sub(began));
    }
    writer.write_round(Duration::ZERO);
}
