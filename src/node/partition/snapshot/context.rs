//! Shared state and control channel of the snapshot thread.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tidings_common::clock::{Clock, Now};

use super::dir::DataDir;
use super::{SnapshotConfig, SnapshotStatus};
use crate::partition::{OwnerHandle, OwnerMessage, Owners, Partitions};

/// Timeout after which a visited owner is considered failed.
const VISIT_TIMEOUT: Duration = Duration::from_secs(5);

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
    AfterLastRound,
    Immediately,
}

#[derive(Default)]
struct Requests {
    stop: Option<Stop>,
    refill: bool,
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
    /// An owner was replaced.
    pub refill: bool,
}

impl Control {
    pub(crate) fn stop(&self, stop: Stop) {
        self.requests.lock().stop = Some(stop);
        self.requested.notify_all();
    }

    /// Waits up to `pause` for a request. A stop request is never cleared.
    pub(crate) fn wait(&self, pause: Duration) -> Wakeup {
        let mut requests = self.requests.lock();
        if requests.stop.is_none() && !requests.refill {
            self.requested.wait_for(&mut requests, pause);
        }
        Wakeup { stop: requests.stop, refill: std::mem::take(&mut requests.refill) }
    }
}

/// Wakes the thread when an owner was replaced. Cheap to clone.
#[derive(Clone, Default)]
pub struct RefillTrigger(pub(super) Arc<Control>);

impl RefillTrigger {
    /// Requests that restarted owners be restored from their snapshots.
    pub fn request(&self) {
        self.0.requests.lock().refill = true;
        self.0.requested.notify_all();
    }
}
