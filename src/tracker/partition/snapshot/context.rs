//! Shared state and control channel of the snapshot thread.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tidings_common::clock::{Clock, Now};
use tidings_swarm::Totals;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::dir::DataDir;
use super::{SnapshotConfig, SnapshotStatus};
use crate::partition::{OwnerHandle, OwnerMessage, Owners, Partitions};

/// Timeout after which a visited owner is considered failed.
const VISIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest step of the wall clock across which a file is continued.
pub(super) const MAX_CLOCK_STEP: Duration = Duration::from_secs(5);

/// State shared by the snapshot writer and restorer.
pub(crate) struct Context {
    pub config: SnapshotConfig,
    pub dir: DataDir,
    pub owners: Arc<Owners>,
    pub clock: Arc<dyn Clock>,
    pub control: Arc<Control>,
}

impl Context {
    pub(crate) fn uptime(&self) -> Duration {
        self.clock.uptime()
    }

    pub(crate) fn peer_ttl(&self) -> Duration {
        Duration::from_secs(self.config.emergency.peer_ttl(self.uptime()).into())
    }
}

/// Returns the number of peers and tombstones.
pub(super) fn records(totals: Totals) -> u64 {
    (totals.leechers + totals.partial_seeds + totals.seeders + totals.stopped) as u64
}

/// Runs a closure on an owner and blocks for its result; `None` if the owner fails.
///
/// Unlike [`Owners::visit`], this needs no runtime and never switches to a restarted owner in the middle of a copy.
pub(crate) fn visit_blocking<T: Send + 'static>(
    handle: &OwnerHandle,
    visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
) -> Option<T> {
    let (reply, receiver) = std::sync::mpsc::sync_channel(1);
    let message = OwnerMessage::Visit(Box::new(move |partitions, now| {
        // The caller may have timed out.
        let _ = reply.send(visit(partitions, now));
    }));
    handle.send_beyond_limit(message).ok()?;
    receiver.recv_timeout(VISIT_TIMEOUT).ok()
}

/// Shutdown mode of the snapshot thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    AfterSync,
    Immediately,
}

#[derive(Default)]
struct Requests {
    stop: Option<Stop>,
    refills: Vec<DropGuard>,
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

    /// Waits up to `pause` for a request. A stop request is never cleared.
    pub(crate) fn wait(&self, pause: Duration) -> Wakeup {
        let mut requests = self.requests.lock();
        if requests.stop.is_none() && requests.refills.is_empty() {
            self.requested.wait_for(&mut requests, pause);
        }
        Wakeup { stop: requests.stop, refills: std::mem::take(&mut requests.refills) }
    }
}

/// Wakes the thread when an owner was replaced. Cheap to clone.
#[derive(Clone, Default)]
pub struct RefillTrigger(pub(super) Arc<Control>);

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
