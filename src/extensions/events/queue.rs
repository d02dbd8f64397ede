//! The queue from the announce path, and the counters of the stream.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_common::clock::Uptime;
use tidings_tracker::partition::{AnnounceSink, ExportedAnnounce};

/// Maximum number of announces that wait for the disk, at about 150 bytes each.
const MAX_QUEUED: usize = 262_144;

/// Time without progress after which the export counts as stalled. The restart of a broker takes less.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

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
    pub(crate) progress: Mutex<Progress>,
}

/// Whether events reach their destination.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The last uptime at which some did, or none had to.
    pub(crate) at: Uptime,
    /// The latest error that no success has followed.
    pub(crate) error: Option<String>,
}

impl Metrics {
    /// Returns the number of lost events by [reason](DropReason).
    pub fn dropped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.dropped.iter().map(|count| count.load(Relaxed));
        ["queue_full", "write_error", "spool_full", "invalid"].into_iter().zip(counts)
    }

    /// Returns the cause if the export has made no progress in the minute before the uptime `now`.
    pub(crate) fn stall(&self, now: Uptime) -> Option<String> {
        let progress = self.progress.lock();
        let cause = progress.error.as_deref().unwrap_or("the disk or the broker is silent, or a replica is missing");
        (now >= progress.at + STALL_TIMEOUT).then(|| cause.into())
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
