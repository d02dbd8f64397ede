//! Which datagrams waited in the kernel while their thread was paused.

use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Pauses;

/// How long after the start a queue may still have datagrams from before it.
const LEFT_OVER: Duration = Duration::from_secs(1);

/// How old the datagrams in a socket's receive queue may be. The kernel could timestamp them, but would then read its
/// clock for every packet of the host; and datagrams only wait for long when their thread is paused.
pub struct Arrivals {
    pauses: Arc<Pauses>,
    /// The uptime after the last batch was received.
    last: Duration,
    /// The queue was empty at this uptime or later.
    emptied: Duration,
    /// Until this uptime, or until the queue is empty, its datagrams may have waited for this process.
    left_over: Duration,
}

impl Arrivals {
    /// For a socket that is read on the thread that `pauses` watches.
    pub fn new(pauses: Arc<Pauses>) -> Self {
        Self { pauses, last: Duration::ZERO, emptied: Duration::ZERO, left_over: Duration::ZERO }
    }

    /// For a socket in which datagrams have waited since the previous process, and that is read from `now` on.
    pub fn inherited(pauses: Arc<Pauses>, now: Duration) -> Self {
        Self { last: now, left_over: now + LEFT_OVER, ..Self::new(pauses) }
    }

    /// A batch has been received; `all` if it emptied the queue. Returns whether its datagrams may have waited during a pause.
    pub fn batch(&mut self, now: Duration, all: bool) -> bool {
        self.pauses.observe(now);
        let late = self.pauses.since(self.emptied, now) || now < self.left_over;
        if all {
            self.none();
        }
        self.last = now;
        late
    }

    /// The queue was just empty. The thread may have been paused before it read the clock, so this is only known to be
    /// later than the previous reading.
    pub fn none(&mut self) {
        self.emptied = self.last;
        self.left_over = Duration::ZERO;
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
        arrivals.none();
        (pauses, arrivals)
    }

    #[test]
    fn datagrams_that_waited_during_a_pause_are_late_until_the_queue_was_empty() {
        let (_, mut arrivals) = arrivals();
        // 10 to 15 s: paused.
        assert!(arrivals.batch(seconds(15), false));
        assert!(arrivals.batch(Duration::from_millis(15_001), false));
        assert!(arrivals.batch(Duration::from_millis(15_002), true));
        arrivals.none();
        assert!(!arrivals.batch(Duration::from_millis(15_003), false));
    }

    #[test]
    fn a_pause_between_receiving_a_batch_and_reading_the_clock_is_noticed() {
        let (_, mut arrivals) = arrivals();
        // The batch emptied the queue before the pause; what the next one returns came in during it.
        assert!(arrivals.batch(seconds(15), true));
        assert!(arrivals.batch(Duration::from_millis(15_001), true));
        assert!(!arrivals.batch(Duration::from_millis(15_002), true));
    }

    #[test]
    fn only_what_waited_for_a_new_process_is_late() {
        for waits in [true, false] {
            let mut arrivals = Arrivals::inherited(Arc::default(), seconds(3));
            if waits {
                assert!(arrivals.batch(Duration::from_millis(3_001), false));
                assert!(arrivals.batch(Duration::from_millis(3_002), true));
            } else {
                arrivals.none();
            }
            assert!(!arrivals.batch(Duration::from_millis(3_003), true));
        }
    }

    #[test]
    fn an_idle_socket_is_not_paused() {
        let (pauses, mut arrivals) = arrivals();
        (10_000..20_000).step_by(20).for_each(|millis| pauses.observe(Duration::from_millis(millis)));
        assert!(!arrivals.batch(seconds(20), true));
        // Paused from 20 to 30 s, while nothing was sent.
        (30_000..40_000).step_by(20).for_each(|millis| pauses.observe(Duration::from_millis(millis)));
        assert!(!arrivals.batch(seconds(40), true));
    }
}
