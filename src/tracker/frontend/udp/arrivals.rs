//! Detection of datagrams that were queued in the kernel while their thread was paused.

use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Pauses;

/// Maximum time after startup for which a socket is assumed to hold old datagrams.
const STARTUP_BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds the age of the datagrams in a socket's receive queue.
///
/// Kernel timestamps would cost a clock read for every packet on the host, and long queueing delays occur only when the
/// thread is paused.
pub struct Arrivals {
    pauses: Arc<Pauses>,
    /// The uptime after the last batch was received.
    last: Duration,
    /// The queue was empty at this uptime or later.
    drained_at: Duration,
    /// Datagrams may predate the first read until this uptime, or until the queue drains.
    backlog_until: Duration,
}

impl Arrivals {
    /// Tracks a socket that is read on the thread monitored by `pauses`.
    pub fn new(pauses: Arc<Pauses>) -> Self {
        Self { pauses, last: Duration::ZERO, drained_at: Duration::ZERO, backlog_until: Duration::ZERO }
    }

    /// Tracks a socket in which datagrams may have queued during a restart. Reading starts at uptime `now`.
    pub fn with_backlog(pauses: Arc<Pauses>, now: Duration) -> Self {
        Self { last: now, backlog_until: now + STARTUP_BACKLOG_TIMEOUT, ..Self::new(pauses) }
    }

    /// Records a received batch, and returns whether its datagrams may have been queued during a pause.
    pub fn batch(&mut self, now: Duration, drained_queue: bool) -> bool {
        self.pauses.observe(now);
        let late = self.pauses.since(self.drained_at, now) || now < self.backlog_until;
        if drained_queue {
            self.mark_drained();
        }
        self.last = now;
        late
    }

    /// Records that the queue was empty. The thread may have been paused since then, so the previous clock reading is
    /// the only safe timestamp.
    pub fn mark_drained(&mut self) {
        self.drained_at = self.last;
        self.backlog_until = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn arrivals() -> (Arc<Pauses>, Arrivals) {
        let pauses = Arc::new(Pauses::default());
        let mut arrivals = Arrivals::new(pauses.clone());
        assert!(!arrivals.batch(seconds(10), true));
        arrivals.mark_drained();
        (pauses, arrivals)
    }

    #[test]
    fn late_after_pause_until_queue_drains() {
        let (_, mut arrivals) = arrivals();
        // 10 to 15 s: paused.
        assert!(arrivals.batch(seconds(15), false));
        assert!(arrivals.batch(Duration::from_millis(15_001), false));
        assert!(arrivals.batch(Duration::from_millis(15_002), true));
        arrivals.mark_drained();
        assert!(!arrivals.batch(Duration::from_millis(15_003), false));
    }

    #[test]
    fn detects_pause_before_clock_read() {
        let (_, mut arrivals) = arrivals();
        // The first batch drained the queue before the pause; the second arrived during it.
        assert!(arrivals.batch(seconds(15), true));
        assert!(arrivals.batch(Duration::from_millis(15_001), true));
        assert!(!arrivals.batch(Duration::from_millis(15_002), true));
    }

    #[test]
    fn only_the_backlog_at_startup_is_late() {
        for has_backlog in [true, false] {
            let mut arrivals = Arrivals::with_backlog(Arc::default(), seconds(3));
            if has_backlog {
                assert!(arrivals.batch(Duration::from_millis(3_001), false));
                assert!(arrivals.batch(Duration::from_millis(3_002), true));
            } else {
                arrivals.mark_drained();
            }
            assert!(!arrivals.batch(Duration::from_millis(3_003), true));
        }
    }

    #[test]
    fn idle_socket_is_not_late() {
        let (pauses, mut arrivals) = arrivals();
        for millis in (10_000..20_000).step_by(20) {
            pauses.observe(Duration::from_millis(millis));
        }
        assert!(!arrivals.batch(seconds(20), true));
        // Paused from 20 to 30 s, while nothing was sent.
        for millis in (30_000..40_000).step_by(20) {
            pauses.observe(Duration::from_millis(millis));
        }
        assert!(!arrivals.batch(seconds(40), true));
    }
}
