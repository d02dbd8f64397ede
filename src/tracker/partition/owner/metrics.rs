//! Announce latency metrics by transport, address family and source.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Clock;
use tidings_protocol::{Family, Source};
use tidings_telemetry::exemplars::{BucketExemplars, Exemplar, Exemplars};
use tidings_telemetry::histogram::Histogram;
use tidings_telemetry::trace::{TraceContext, Transport};

use super::message::{AnnounceReplyTo, AnnounceRequest};

/// Announce latencies and counters since node startup, shared by all threads.
pub struct AnnounceMetrics {
    clock: Arc<dyn Clock>,
    /// Indexed by transport, family and source.
    durations: [[[Histogram; Source::ALL.len()]; 2]; 2],
    /// Indexed like `durations`.
    exemplars: [[[Exemplars; Source::ALL.len()]; 2]; 2],
    /// Replies sent without the acknowledgement required by `cluster.ack = "replica"`.
    pub unreplicated: AtomicU64,
    /// UDP announces dropped after their deadline, by family. The HTTP frontend counts its own, and returns an error.
    pub late: [AtomicU64; 2],
}

/// Number of replies in one batch, by family and source.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    counts: [[u32; Source::ALL.len()]; 2],
    non_empty: bool,
}

impl Tally {
    #[inline]
    pub fn add(&mut self, family: Family, source: Source) {
        self.counts[family as usize][source as usize] += 1;
        self.non_empty = true;
    }

    pub fn is_empty(&self) -> bool {
        !self.non_empty
    }
}

impl AnnounceMetrics {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (durations, exemplars, unreplicated, late) = Default::default();
        Self { clock, durations, exemplars, unreplicated, late }
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Returns the number of announces served to this node's clients since it started.
    pub fn served(&self) -> u64 {
        self.durations.iter().flatten().flatten().map(|histogram| histogram.snapshot().count).sum()
    }

    /// Counts the UDP announces in `requests` as dropped after their deadline.
    pub(crate) fn count_late<'a>(&self, requests: impl Iterator<Item = &'a AnnounceRequest>) {
        for request in requests.filter(|request| matches!(request.reply_to, AnnounceReplyTo::Udp(_))) {
            self.late[request.announce.peer.family() as usize].fetch_add(1, Relaxed);
        }
    }

    pub fn now(&self) -> Duration {
        self.clock.uptime()
    }

    /// Records the latency of a UDP batch. `received` and `answered` are uptimes.
    pub fn udp(&self, batch: &Tally, received: Duration, answered: Duration) {
        for (durations, counts) in self.durations[Transport::Udp as usize].iter().zip(batch.counts) {
            for (duration, count) in durations.iter().zip(counts).filter(|(_, count)| *count > 0) {
                duration.record(answered.saturating_sub(received), count.into());
            }
        }
    }

    /// Stores a trace as the exemplar of its latency bucket.
    pub fn traced(&self, by: Transport, family: Family, source: Source, duration: Duration, trace: TraceContext) {
        let at = Duration::from_millis(self.clock.now().wall_millis);
        let exemplars = &self.exemplars[by as usize][family as usize][source as usize];
        exemplars.put(Exemplar { trace: trace.trace, duration, at });
    }

    /// Returns the latency histogram for one label set.
    pub fn durations(&self, transport: Transport, family: Family, source: Source) -> &Histogram {
        &self.durations[transport as usize][family as usize][source as usize]
    }

    /// Returns the latency exemplars for one label set.
    pub fn exemplars(&self, transport: Transport, family: Family, source: Source) -> BucketExemplars {
        self.exemplars[transport as usize][family as usize][source as usize].all()
    }
}
