//! The counters of the ledger, and the timelines that explain a slow or failed announce.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_cluster::NodeId;
use tidings_common::clock::Uptime;
use tidings_common::disk::DiskMonitor;
use tidings_telemetry::trace::ErrorType;

use crate::history::Losses;

/// Counters since startup.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Announces that another node was the first to store.
    pub replicated: AtomicU64,
    /// Announces that only this node had stored in time.
    pub local: AtomicU64,
    /// Announces that no node had stored in time.
    pub unrecorded: AtomicU64,
    /// Entries that arrived after newer ones had been archived.
    pub late: AtomicU64,
    /// Settled entries with implausible counters.
    pub flagged: AtomicU64,
    /// Accounts that had to be archived while another node was missing, whose older entries will be lost.
    pub overflows: AtomicU64,
    /// Accounts that were changed by merging another node's copy.
    pub repaired: AtomicU64,
    /// Failed reads and writes.
    pub storage_errors: AtomicU64,
    /// Times that a file was found damaged, whether or not anything was lost with it.
    pub damaged: AtomicU64,
    /// The state of the writes to the journal.
    pub journal_disk: DiskMonitor,
    /// The state of the writes to the checkpoint.
    pub checkpoint_disk: DiskMonitor,
}

impl Metrics {
    pub(crate) fn count(&self, losses: Losses, is_anyone_missing: bool) {
        self.late.fetch_add(losses.late, Relaxed);
        self.flagged.fetch_add(losses.flagged, Relaxed);
        self.overflows.fetch_add((losses.has_overflowed && is_anyone_missing).into(), Relaxed);
    }
}

/// The timestamps of a batch until it is stored. All times are uptimes.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// When the batch was closed and sent.
    pub sealed: Uptime,
    /// The writes that had ended when the announces were released, in that order.
    pub writes: Vec<Write>,
}

/// The wait for one node to store a batch.
#[derive(Clone, Debug)]
pub struct Write {
    /// `None` for this node, which is awaited only if no other has stored the batch.
    pub node: Option<NodeId>,
    /// From the start of the wait to the answer.
    pub during: Range<Uptime>,
    /// `None` if the batch was stored.
    pub error: Option<ErrorType>,
}

impl Timeline {
    /// Whether some node has stored the batch.
    pub fn is_stored(&self) -> bool {
        self.writes.iter().any(|write| write.error.is_none())
    }
}
