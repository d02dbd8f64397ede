//! Tracer state shared by all spans of a node.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{SpanId, TraceId};
use tidings_common::clock::{Clock, Uptime, since_epoch};

use super::options::TraceOptions;
use super::queue::Queue;
use super::sample::{Limiter, LowerBound};
use crate::outcome::Reason;
use crate::pseudonyms::Pseudonyms;

/// Interval between wall clock readings. In between, span times follow the monotonic clock.
const ANCHOR_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Inner {
    pub(super) queue: Arc<Queue>,
    pub(super) options: TraceOptions,
    pub(super) clock: Arc<dyn Clock>,
    /// Unix time at uptime zero in microseconds, as of the last wall clock reading.
    pub(super) anchor: AtomicU64,
    /// Uptime of the last wall clock reading, in seconds.
    pub(super) anchored: AtomicU64,
    /// The bits of the probability with which head sampling selects an announce.
    pub(super) ratio: AtomicU64,
    /// The latency threshold for tail sampling, in microseconds.
    pub(super) slow: AtomicU64,
    pub(super) lower_bound: LowerBound,
    /// Bounds the traces of slow and failed announces.
    pub(super) limiter: Limiter,
    /// Bounds the traces of refusals and warnings, by reason, so that a flood of one kind hides no other.
    pub(super) reason_limiters: [Limiter; Reason::ALL.len()],
    pub(super) clients: Arc<Pseudonyms>,
    pub(super) random: fn() -> u64,
}

impl Inner {
    pub(super) fn now(&self) -> Uptime {
        self.clock.uptime()
    }

    #[inline]
    pub(super) fn slow(&self) -> Duration {
        Duration::from_micros(self.slow.load(Relaxed))
    }

    /// Returns the wall-clock time at uptime zero.
    pub(super) fn anchor(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_micros(self.anchor.load(Relaxed))
    }

    pub(super) fn anchor_at(&self, uptime: Uptime) {
        let since = since_epoch(self.clock.started());
        self.anchor.store(u64::try_from(since.as_micros()).unwrap_or_default(), Relaxed);
        self.anchored.store(uptime.as_secs(), Relaxed);
    }

    pub(super) fn refresh_anchor(&self, uptime: Uptime) {
        if uptime.as_secs().saturating_sub(self.anchored.load(Relaxed)) >= ANCHOR_INTERVAL.as_secs() {
            self.anchor_at(uptime);
        }
    }

    pub(super) fn new_trace(&self) -> TraceId {
        let high = (self.random)();
        let low = (self.random)();
        // An all-zero ID is invalid.
        TraceId::from(u128::from(high) << 64 | u128::from(low.max(1)))
    }

    pub(super) fn new_span(&self) -> SpanId {
        SpanId::from((self.random)().max(1))
    }

    /// The pseudonym of a client for this day.
    pub(super) fn client(&self, address: IpAddr) -> String {
        self.clients.name(address, self.clock.now()).to_string()
    }

    /// The pseudonym of a user for this day.
    pub(super) fn user(&self, id: u32) -> String {
        self.clients.user_name(id, self.clock.now()).to_string()
    }
}
