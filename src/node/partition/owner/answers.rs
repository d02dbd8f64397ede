//! How the announces of this node's clients are answered: from which source, and how soon.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::requests::{AnnounceReplyTo, AnnounceRequest};
use tidings_common::clock::Clock;
use tidings_common::telemetry::exemplars::{BucketExemplars, Exemplar, Exemplars};
use tidings_common::telemetry::histogram::Histogram;
use tidings_common::telemetry::trace::{TraceContext, Transport};
use tidings_protocol::{Family, Source};

/// Latencies of announces, of all threads, since the start.
pub struct Answers {
    clock: Arc<dyn Clock>,
    /// By transport, family and source.
    durations: [[[Histogram; Source::ALL.len()]; 2]; 2],
    /// In the same order.
    exemplars: [[[Exemplars; Source::ALL.len()]; 2]; 2],
    /// Replies that were to wait for a replica (`cluster.ack = "replica"`) and left without it, since the start.
    pub unreplicated: AtomicU64,
    /// Announces by UDP that were dropped because they had waited for too long, by family, since the start. Frontends count
    /// those of HTTP, whose clients get an error.
    pub late: [AtomicU64; 2],
}

/// The answered announces of one batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    counts: [[u32; Source::ALL.len()]; 2],
    some: bool,
}

impl Tally {
    #[inline]
    pub fn add(&mut self, family: Family, source: Source) {
        self.counts[family as usize][source as usize] += 1;
        self.some = true;
    }

    pub fn is_empty(&self) -> bool {
        !self.some
    }
}

impl Answers {
    /// None yet, measured by this clock.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (durations, exemplars, unreplicated, late) = Default::default();
        Self { clock, durations, exemplars, unreplicated, late }
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Counts announces that are dropped because they have waited for too long.
    pub fn count_late<'a>(&self, requests: impl Iterator<Item = &'a AnnounceRequest>) {
        for request in requests.filter(|request| matches!(request.reply_to, AnnounceReplyTo::Udp(_))) {
            self.late[request.announce.peer.family() as usize].fetch_add(1, Relaxed);
        }
    }

    pub fn now(&self) -> Duration {
        self.clock.uptime()
    }

    /// Counts a batch of UDP announces that was received at one uptime and is answered at another.
    pub fn udp(&self, batch: &Tally, received: Duration, answered: Duration) {
        for (durations, counts) in self.durations[Transport::Udp as usize].iter().zip(batch.counts) {
            for (duration, count) in durations.iter().zip(counts).filter(|(_, count)| *count > 0) {
                duration.record(answered.saturating_sub(received), count.into());
            }
        }
    }

    /// Counts an HTTP announce that was answered after this time, with its trace if it has one.
    pub fn http(&self, family: Family, source: Source, duration: Duration, trace: Option<TraceContext>) {
        self.durations[Transport::Http as usize][family as usize][source as usize].record(duration, 1);
        if let Some(trace) = trace {
            self.traced(Transport::Http, family, source, duration, trace);
        }
    }

    /// Keeps the trace of an announce as the exemplar of announces that take about as long.
    pub fn traced(&self, by: Transport, family: Family, source: Source, duration: Duration, trace: TraceContext) {
        let at = Duration::from_millis(self.clock.now().wall_millis);
        let exemplars = &self.exemplars[by as usize][family as usize][source as usize];
        exemplars.put(Exemplar { trace: trace.trace, duration, at });
    }

    /// How long announces took until they were answered.
    pub fn durations(&self, transport: Transport, family: Family, source: Source) -> &Histogram {
        &self.durations[transport as usize][family as usize][source as usize]
    }

    /// Traces of some of them.
    pub fn exemplars(&self, transport: Transport, family: Family, source: Source) -> BucketExemplars {
        self.exemplars[transport as usize][family as usize][source as usize].all()
    }
}
