//! How promptly a remote node replies.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;

/// Samples from which a percentile is taken: about a minute of pings, or a few seconds of requests.
const WINDOW: usize = 256;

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
    /// How long requests and pings have taken.
    pub(super) reply_times: Samples,
    /// How late this node has run the timer of each ping, which shows how slow it is itself.
    pub(super) local_delays: Samples,
    /// The longest of those delays since it was last taken.
    max_local_delay_micros: AtomicU64,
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

    pub(super) fn add_local_delay(&self, delay: Duration) {
        self.local_delays.add(delay);
        self.max_local_delay_micros.fetch_max(delay.as_micros() as u64, Relaxed);
    }

    pub(super) fn take_max_local_delay(&self) -> Duration {
        Duration::from_micros(self.max_local_delay_micros.swap(0, Relaxed))
    }
}

/// The latest [`WINDOW`] measurements of a time.
#[derive(Default)]
pub(super) struct Samples(Mutex<VecDeque<Duration>>);

impl Samples {
    pub(super) fn add(&self, sample: Duration) {
        let mut samples = self.0.lock();
        if samples.len() == WINDOW {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Returns the third longest time, which is the 99th percentile of a full window. It is zero until there are three
    /// samples.
    pub(super) fn p99(&self) -> Duration {
        let mut samples = Vec::from(self.0.lock().clone());
        match samples.len().checked_sub(3) {
            Some(rank) => *samples.select_nth_unstable(rank).1,
            None => Duration::ZERO,
        }
    }
}
