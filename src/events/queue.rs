//! The hand-over from the announce path, and the counters of the stream.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidings_tracker::partition::{AnnounceSink, ExportedAnnounce};

/// Maximum number of announces that wait for the disk, at about 150 bytes each.
const MAX_QUEUED: usize = 262_144;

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
    announces: Mutex<Vec<ExportedAnnounce>>,
    /// The metrics of the whole stream.
    pub metrics: Metrics,
}

impl AnnounceSink for Queue {
    /// Moves `announces` into the queue, or drops and counts them if it is full.
    fn append(&self, announces: &mut Vec<ExportedAnnounce>) {
        let mut queued = self.announces.lock();
        if queued.len() + announces.len() <= MAX_QUEUED {
            return queued.append(announces);
        }
        drop(queued);
        self.metrics.count_dropped(DropReason::QueueFull, announces.len() as u64);
        announces.clear();
    }
}

impl Queue {
    /// Exchanges the queued announces for an empty buffer.
    pub fn swap(&self, empty: &mut Vec<ExportedAnnounce>) {
        std::mem::swap(&mut *self.announces.lock(), empty);
    }
}
