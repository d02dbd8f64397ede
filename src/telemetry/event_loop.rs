//! The tick of a thread, which also measures event-loop lag: how late the thread runs its timers.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Clock;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::histogram::Histogram;

/// Interval between the ticks of a thread that has work. It is short so that each tick does little.
pub const TICK_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between the ticks of an idle thread, well below the second that counts as a pause.
const IDLE_TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Lag that the timer's resolution and an ordinary scheduler explain.
const MAX_TIMER_SLACK: Duration = Duration::from_millis(5);
/// Short ticks after the last work. Deltas for other regions need five.
const LINGER_TICKS: u32 = 6;

/// The event loop of one thread.
#[derive(Debug)]
pub struct EventLoop {
    /// The name of the thread.
    pub name: String,
    /// Timer delays, with millisecond resolution.
    pub lag: Histogram,
    /// Set since the last tick began to wait.
    has_work: AtomicBool,
    work_arrived: Notify,
}

/// The ticks of an [`EventLoop`]. They do not catch up after a delay.
pub struct Ticks<'a> {
    event_loop: &'a EventLoop,
    clock: &'a dyn Clock,
    /// When the next short tick is due.
    due: Instant,
    /// When the next tick is due if there is no work.
    idle_due: Instant,
    /// Short ticks left unless there is more work.
    short_ticks: u32,
}

impl EventLoop {
    pub fn new(name: String) -> Self {
        Self { name, lag: Histogram::default(), has_work: AtomicBool::new(false), work_arrived: Notify::new() }
    }

    /// Makes the next ticks come every [`TICK_INTERVAL`].
    #[inline]
    pub fn mark_busy(&self) {
        if !self.has_work.load(Relaxed) {
            self.has_work.store(true, Relaxed);
            self.work_arrived.notify_one();
        }
    }

    /// Returns the ticks, of which the first is due at once.
    pub fn ticks<'a>(&'a self, clock: &'a dyn Clock) -> Ticks<'a> {
        Ticks { event_loop: self, clock, due: Instant::now(), idle_due: Instant::now(), short_ticks: LINGER_TICKS }
    }

    /// Ticks forever, only to measure the lag.
    pub async fn watch(&self, clock: &dyn Clock) {
        let mut ticks = self.ticks(clock);
        loop {
            ticks.next().await;
        }
    }
}

impl Ticks<'_> {
    /// Waits for the next tick and records how late it was.
    pub async fn next(&mut self) {
        if self.short_ticks == 0 {
            self.wait_for_work().await;
        }
        if self.event_loop.has_work.swap(false, Relaxed) {
            self.short_ticks = LINGER_TICKS;
        }
        sleep_until(self.due).await;
        let now = Instant::now();
        let lag = now.saturating_duration_since(self.due);
        self.event_loop.lag.record(lag, 1);
        self.idle_due = now + self.clock.until_tick(IDLE_TICK_INTERVAL);
        if lag > MAX_TIMER_SLACK {
            // With long ticks, the delays of a starved thread would add up to only a small share of the time.
            self.short_ticks = LINGER_TICKS;
            self.due = now + TICK_INTERVAL;
        } else {
            self.short_ticks = self.short_ticks.saturating_sub(1);
            self.due += TICK_INTERVAL;
        }
    }

    /// Postpones the next tick until there is work, or by the idle interval.
    async fn wait_for_work(&mut self) {
        // A notification may be left over from earlier work.
        while !self.event_loop.has_work.load(Relaxed) {
            if timeout_at(self.idle_due, self.event_loop.work_arrived.notified()).await.is_err() {
                break;
            }
        }
        self.due = Instant::now().clamp(self.due, self.idle_due);
    }
}

#[cfg(test)]
mod tests {
    use tidings_common::clock::{Now, Uptime};
    use tokio::time::{advance, sleep};

    use super::*;

    struct RuntimeClock(Instant);

    impl Clock for RuntimeClock {
        fn now(&self) -> Now {
            Now { uptime: Uptime::ZERO + self.0.elapsed(), wall_millis: 0 }
        }
    }

    /// Returns the intervals before the next `count` ticks, in milliseconds.
    async fn intervals(ticks: &mut Ticks<'_>, count: usize) -> Vec<u128> {
        let mut intervals = Vec::new();
        for _ in 0..count {
            let start = Instant::now();
            ticks.next().await;
            intervals.push(start.elapsed().as_millis());
        }
        intervals
    }

    #[tokio::test(start_paused = true)]
    async fn ticks_are_short_only_after_work() {
        let event_loop = EventLoop::new("serve-0".into());
        let clock = RuntimeClock(Instant::now());
        let mut ticks = event_loop.ticks(&clock);
        assert_eq!(intervals(&mut ticks, 8).await, [0, 20, 20, 20, 20, 20, 150, 250]);
        for (arrival, first_tick, first_idle_tick) in [(0, 20, 130), (5, 20, 130), (70, 70, 330), (249, 249, 151)] {
            let work = async {
                sleep(Duration::from_millis(arrival)).await;
                event_loop.mark_busy();
            };
            let (intervals, ()) = tokio::join!(intervals(&mut ticks, 8), work);
            assert_eq!(intervals, [first_tick, 20, 20, 20, 20, 20, first_idle_tick, 250]);
        }
        assert_eq!(event_loop.lag.snapshot().seconds, 0.0);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_thread_records_lag_and_is_watched_closely() {
        for (ticks_before, has_work) in [(1, false), (8, false), (8, true)] {
            let event_loop = EventLoop::new("serve-0".into());
            let clock = RuntimeClock(Instant::now());
            let mut ticks = event_loop.ticks(&clock);
            intervals(&mut ticks, ticks_before).await;
            if has_work {
                event_loop.mark_busy();
            }
            advance(Duration::from_secs(1)).await;
            assert_eq!(intervals(&mut ticks, 3).await, [0, 20, 20]);
            let lag = event_loop.lag.snapshot().seconds;
            assert!((0.74..0.99).contains(&lag), "{lag}");
        }
    }
}
