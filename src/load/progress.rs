//! Live counters of a running phase.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use crate::stats::Stats;

/// Counters that other threads can read while a phase runs, and a flag to stop the phase early.
#[derive(Debug, Default)]
pub struct Progress {
    responses: AtomicU64,
    failed: AtomicU64,
    retries: AtomicU64,
    max_latency: AtomicU64,
    stopped: AtomicBool,
}

/// Counts that a worker has already added to [`Progress`].
#[derive(Debug, Default)]
pub(crate) struct Reported {
    responses: u64,
    failed: u64,
    retries: u64,
}

impl Progress {
    /// Adds a worker's counts since its previous report.
    pub(crate) fn report(&self, reported: &mut Reported, stats: &mut Stats) {
        let Reported { responses, failed, retries } = *reported;
        *reported = Reported { responses: stats.total_responses(), failed: stats.failures(), retries: stats.retries };
        self.responses.fetch_add(reported.responses - responses, Relaxed);
        self.failed.fetch_add(reported.failed - failed, Relaxed);
        self.retries.fetch_add(reported.retries - retries, Relaxed);
        self.max_latency.fetch_max(std::mem::take(&mut stats.max_latency), Relaxed);
    }

    /// Stops a timed phase early. Requests in flight still complete or time out.
    pub fn stop(&self) {
        self.stopped.store(true, Relaxed);
    }

    /// Returns whether [`Self::stop`] has been called.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Relaxed)
    }

    /// Number of valid responses, including connects.
    pub fn responses(&self) -> u64 {
        self.responses.load(Relaxed)
    }

    /// Number of requests that were lost, were never sent, or got an error or a malformed response.
    pub fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    /// Number of retransmissions.
    pub fn retries(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    /// Returns and resets the maximum announce or scrape latency.
    pub fn take_max_latency(&self) -> Duration {
        Duration::from_nanos(self.max_latency.swap(0, Relaxed))
    }
}
