//! Decides when to let requests gather, instead of waking up for each.
//!
//! Waking a thread costs more than answering a request, and so does each message to another thread or node, and each
//! write to a disk. Network cards solve the same problem with adaptive interrupt coalescing.

use std::time::Duration;

use crate::clock::Uptime;

/// Shortest period over which the arrival rate is measured.
const MIN_WINDOW: Duration = Duration::from_millis(50);
/// Number of the longest pauses that fit into that period, at least.
const PAUSES_PER_WINDOW: u32 = 4;
/// Requests that a pause must gather on average to be worth its delay.
const MIN_GATHERED: f64 = 2.0;
/// The shortest pause: the resolution of tokio's timers.
pub const MIN_PAUSE: Duration = Duration::from_millis(1);
/// Time without pauses after they have slowed the clients down.
const HOLD_OFF: Duration = Duration::from_secs(1);

/// A queue in which requests gather.
#[derive(Clone, Copy, Debug)]
pub enum Queue {
    /// A UDP socket whose announces are all served by this node.
    Udp,
    /// A UDP socket whose announces are forwarded, so that each batch also wakes other nodes.
    ForwardedUdp,
    /// The accept queue of an HTTP listener.
    Http,
    /// The announces that share a disk sync in private mode.
    Journal,
}

impl Queue {
    /// Returns the longest pause of this queue, which is proportional to the setting `announce.batch_delay`.
    fn max_pause(self, batch_delay: Duration) -> Duration {
        match self {
            Self::Udp => batch_delay,
            Self::ForwardedUdp | Self::Http => batch_delay * 7 / 3,
            Self::Journal => batch_delay * 10,
        }
    }

    /// Returns the number of requests beyond which a longer pause saves little.
    fn max_gathered(self) -> u32 {
        match self {
            // They fit into the smallest common receive buffer, 208 KiB.
            Self::Udp | Self::ForwardedUdp => 128,
            Self::Http => 16,
            Self::Journal => 64,
        }
    }
}

/// The arrival rate at one queue, and the pause that follows from it.
pub struct Coalescing {
    queue: Queue,
    batch_delay: Duration,
    mode: Mode,
    window_began: Uptime,
    /// Requests in the current window.
    received: usize,
    /// Requests since the queue was last empty.
    gathered: usize,
}

#[derive(Clone, Copy)]
enum Mode {
    /// Wakes up for every request, at least until this time.
    Immediate { until: Uptime },
    /// Pauses after each batch. The arrival rate was `rate_before` when that began.
    Pausing { pause: Duration, rate_before: f64 },
}

impl Coalescing {
    /// `batch_delay` is the setting `announce.batch_delay`. If it is zero, the queue never pauses.
    pub fn new(queue: Queue, batch_delay: Duration) -> Self {
        Self {
            queue,
            batch_delay,
            mode: Mode::Immediate { until: Uptime::ZERO },
            window_began: Uptime::ZERO,
            received: 0,
            gathered: 0,
        }
    }

    /// Changes the kind of the queue, which takes effect with the next measurement of the rate.
    pub fn set_queue(&mut self, queue: Queue) {
        self.queue = queue;
    }

    fn max_pause(&self) -> Duration {
        self.queue.max_pause(self.batch_delay)
    }

    /// Records a batch of `count` requests, and whether it has emptied the queue.
    pub fn record(&mut self, count: usize, is_drained: bool, now: Uptime) {
        self.received += count;
        self.gathered += count;
        if self.gathered > 2 * self.queue.max_gathered() as usize && self.pause().is_some() {
            // The rate has jumped, and the queue may overflow before the end of the window.
            self.mode = Mode::Immediate { until: now };
        }
        if is_drained {
            self.gathered = 0;
        }
        let window = MIN_WINDOW.max(self.max_pause() * PAUSES_PER_WINDOW);
        let elapsed = now.duration_since(self.window_began);
        if elapsed >= 2 * window {
            // No pause is that long, so the lull says nothing about what pauses do to the clients.
            self.mode = Mode::Immediate { until: now };
        }
        if elapsed >= window {
            self.mode = self.next_mode(self.received as f64 / elapsed.as_secs_f64(), now);
            self.window_began = now;
            self.received = 0;
        }
    }

    /// Returns how long to leave the queue alone after a batch has emptied it.
    pub fn pause(&self) -> Option<Duration> {
        match self.mode {
            Mode::Immediate { .. } => None,
            Mode::Pausing { pause, .. } => Some(pause),
        }
    }

    /// `rate` is in requests per second.
    fn next_mode(&self, rate: f64, now: Uptime) -> Mode {
        match (self.mode, self.pause_at(rate)) {
            (Mode::Immediate { until }, _) if now < until => self.mode,
            // The clients wait for each reply before they send again, as scripts and load tests do.
            (Mode::Pausing { rate_before, .. }, _) if rate < rate_before / 2.0 => {
                Mode::Immediate { until: now + HOLD_OFF }
            }
            (_, None) => Mode::Immediate { until: now },
            (Mode::Immediate { .. }, Some(pause)) => Mode::Pausing { pause, rate_before: rate },
            (Mode::Pausing { rate_before, .. }, Some(pause)) => Mode::Pausing { pause, rate_before },
        }
    }

    fn pause_at(&self, rate: f64) -> Option<Duration> {
        if rate * self.max_pause().as_secs_f64() < MIN_GATHERED {
            return None;
        }
        let pause = self.max_pause().min(Duration::from_secs_f64(f64::from(self.queue.max_gathered()) / rate));
        (pause >= MIN_PAUSE).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_PAUSE: Duration = Duration::from_millis(4);
    const WINDOW: Duration = MIN_WINDOW;
    const SECOND: Duration = Duration::from_secs(1);

    /// A frontend and its clock.
    struct Frontend {
        coalescing: Coalescing,
        now: Uptime,
    }

    impl Frontend {
        fn new() -> Self {
            Self { coalescing: Coalescing::new(Queue::Udp, MAX_PAUSE), now: Uptime::from_secs(1) }
        }

        /// Receives `rate` datagrams per second for `length`, and returns the number of wake-ups.
        fn open_loop(&mut self, rate: u32, length: Duration) -> u32 {
            let end = self.now + length;
            let gap = SECOND / rate;
            let mut wake_ups = 0;
            while self.now < end {
                let wait = self.coalescing.pause().unwrap_or(gap).max(gap);
                self.now += wait;
                self.coalescing.record(wait.div_duration_f64(gap).round() as usize, true, self.now);
                wake_ups += 1;
            }
            wake_ups
        }

        /// Serves `clients` that wait for each reply for `length`, and returns how many round trips each has made.
        fn closed_loop(&mut self, clients: usize, round_trip: Duration, length: Duration) -> u32 {
            let end = self.now + length;
            let mut round_trips = 0;
            while self.now < end {
                self.now += self.coalescing.pause().unwrap_or_default().max(round_trip);
                self.coalescing.record(clients, true, self.now);
                round_trips += 1;
            }
            round_trips
        }
    }

    #[test]
    fn pause_follows_the_rate() {
        let mut frontend = Frontend::new();
        for (rate, millis) in [
            (10, None),
            (400, None),
            (1_000, Some(4)),
            (20_000, Some(4)),
            (50_000, Some(2)),
            (200_000, None),
            (10, None),
        ] {
            frontend.open_loop(rate, 2 * SECOND);
            assert_eq!(frontend.coalescing.pause().map(|pause| pause.as_millis()), millis, "{rate} per second");
        }
    }

    #[test]
    fn batch_delay_scales_the_pause_of_every_queue() {
        let queues = [Queue::Udp, Queue::ForwardedUdp, Queue::Http, Queue::Journal];
        let pauses = |batch_delay| {
            queues.map(|queue| {
                let mut frontend =
                    Frontend { coalescing: Coalescing::new(queue, batch_delay), now: Uptime::from_secs(1) };
                frontend.open_loop(750, 2 * SECOND);
                frontend.coalescing.pause().map(|pause| pause.as_millis())
            })
        };
        assert_eq!(pauses(Duration::from_millis(3))[1..], [7, 7, 30].map(Some));
        assert_eq!(pauses(Duration::from_millis(6))[..3], [6, 14, 14].map(Some));
        assert_eq!(pauses(Duration::ZERO), [None; 4]);
    }

    #[test]
    fn frequent_requests_share_wake_ups() {
        for rate in [2_000, 10_000, 30_000] {
            let mut frontend = Frontend::new();
            frontend.open_loop(rate, 2 * WINDOW);
            assert_eq!(frontend.open_loop(rate, SECOND), 250, "{rate} per second");
        }
    }

    #[test]
    fn first_request_after_a_lull_ends_the_pauses() {
        let mut frontend = Frontend::new();
        frontend.open_loop(10_000, SECOND);
        frontend.coalescing.record(1, true, frontend.now + 2 * SECOND);
        assert_eq!(frontend.coalescing.pause(), None);
    }

    #[test]
    fn pauses_resume_with_the_load_after_a_lull() {
        for lull in [2 * WINDOW, 5 * WINDOW, SECOND, 60 * SECOND] {
            let mut frontend = Frontend::new();
            frontend.open_loop(10_000, SECOND);
            frontend.now += lull;
            frontend.open_loop(10_000, 2 * WINDOW);
            assert_eq!(frontend.coalescing.pause(), Some(MAX_PAUSE), "after {lull:?}");
        }
    }

    #[test]
    fn clients_that_wait_for_replies_keep_their_speed() {
        for (clients, micros) in [(1, 100), (2, 100), (8, 100), (12, 100), (64, 1_000), (100, 1_000)] {
            let round_trips = Frontend::new().closed_loop(clients, Duration::from_micros(micros), 10 * SECOND);
            assert!(u64::from(round_trips) * micros > 9_000_000, "{clients} clients: {round_trips} round trips");
        }
    }

    #[test]
    fn long_pauses_are_not_taken_for_lulls() {
        for millis in [30, 100, 500] {
            let max_pause = Duration::from_millis(millis);
            let mut frontend =
                Frontend { coalescing: Coalescing::new(Queue::Udp, max_pause), now: Uptime::from_secs(1) };
            frontend.open_loop(200, 5 * SECOND);
            assert_eq!(u64::from(frontend.open_loop(200, 15 * SECOND)), 15_000 / millis);
        }
    }

    #[test]
    fn burst_ends_the_pauses_at_once() {
        let mut frontend = Frontend::new();
        frontend.open_loop(10_000, SECOND);
        for _ in 0..5 {
            assert!(frontend.coalescing.pause().is_some());
            frontend.coalescing.record(64, false, frontend.now);
        }
        assert_eq!(frontend.coalescing.pause(), None);
    }
}
