//! The hand-over from the announce path, and the counters of the stream.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidings_protocol::private::UserAnnounce;
use tidings_protocol::{Announce, Counts};
use tidings_swarm::{HlcTime, Stamp};
use tidings_telemetry::trace::TraceContext;

/// Maximum number of announces that wait for the disk, at about 150 bytes each.
const MAX_QUEUED: usize = 262_144;

/// An announce that a holder has applied.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The announce.
    pub announce: Announce,
    /// The logical time of the announce, which tells it from others of the same peer.
    pub time: HlcTime,
    /// When it was applied, in milliseconds since the Unix epoch.
    pub wall_millis: u64,
    /// The stamp of the peer's record; `None` if the peer was not stored.
    pub stamp: Option<Stamp>,
    /// The swarm after the announce.
    pub counts: Counts,
    /// Present in private mode.
    pub user: Option<Box<UserAnnounce>>,
    /// Present if the announce is traced.
    pub trace: Option<TraceContext>,
}

/// Why events were lost.
#[derive(Clone, Copy, Debug)]
pub enum DropReason {
    /// The disk was too slow.
    QueueFull,
    /// The disk was full or failing.
    WriteError,
    /// The spool reached its size or age limit before the broker had them.
    SpoolFull,
    /// The spool was corrupt, or held addresses that the current form excludes.
    Invalid,
}

/// Counters since startup, and gauges.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Events appended to the files.
    pub written: AtomicU64,
    /// Size of the files, in bytes.
    pub bytes: AtomicU64,
    /// Events that the broker has acknowledged.
    pub delivered: AtomicU64,
    /// Events in the spool that the broker has not acknowledged.
    pub backlog: AtomicU64,
    dropped: [AtomicU64; 4],
}

impl Metrics {
    /// Returns the number of lost events by [reason](DropReason).
    pub fn dropped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.dropped.iter().map(|count| count.load(Relaxed));
        ["queue_full", "write_error", "spool_full", "invalid"].into_iter().zip(counts)
    }

    pub(crate) fn count_dropped(&self, reason: DropReason, events: u64) {
        self.dropped[reason as usize].fetch_add(events, Relaxed);
    }
}

/// A bounded queue whose producers never wait for its consumer's I/O.
#[derive(Debug, Default)]
pub struct Queue {
    announces: Mutex<Vec<Applied>>,
    /// The metrics of the whole stream.
    pub metrics: Metrics,
}

impl Queue {
    /// Moves `announces` into the queue, or drops and counts them if it is full.
    pub fn append(&self, announces: &mut Vec<Applied>) {
        let mut queued = self.announces.lock();
        if queued.len() + announces.len() <= MAX_QUEUED {
            return queued.append(announces);
        }
        drop(queued);
        self.metrics.count_dropped(DropReason::QueueFull, announces.len() as u64);
        announces.clear();
    }

    /// Exchanges the queued announces for an empty buffer.
    pub fn swap(&self, empty: &mut Vec<Applied>) {
        std::mem::swap(&mut *self.announces.lock(), empty);
    }
}
