//! How promptly a remote node replies.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// What a new request can expect from a link. Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Replies arrive within the hedge delay.
    Prompt,
    /// A request is overdue, so a new one would wait behind it.
    Behind,
    /// The node has been persistently late.
    Suspected,
    /// There is no connection, or the circuit breaker is open.
    Unreachable,
}

/// Shared by the request connection, which measures it, and by whoever judges the node.
#[derive(Default)]
pub(super) struct Promptness {
    /// Zero until it is set.
    hedge_delay_micros: AtomicU64,
    lateness_micros: AtomicU64,
    pub(super) was_behind: AtomicBool,
    pub(super) is_suspected: AtomicBool,
}

impl Promptness {
    pub(super) fn hedge_delay(&self) -> Option<Duration> {
        match self.hedge_delay_micros.load(Relaxed) {
            0 => None,
            micros => Some(Duration::from_micros(micros)),
        }
    }

    pub(super) fn set_hedge_delay(&self, delay: Duration) {
        self.hedge_delay_micros.store(delay.as_micros() as u64, Relaxed);
    }

    pub(super) fn add_lateness(&self, lateness: Duration) {
        self.lateness_micros.fetch_add(lateness.as_micros() as u64, Relaxed);
    }

    pub(super) fn take_lateness(&self) -> Duration {
        Duration::from_micros(self.lateness_micros.swap(0, Relaxed))
    }
}
