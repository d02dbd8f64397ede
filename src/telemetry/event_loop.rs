//! Measures event-loop lag: how late threads run their timers.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::histogram::Histogram;

/// The event loop of one thread.
#[derive(Debug)]
pub struct EventLoop {
    /// The name of the thread.
    pub name: String,
    /// Timer delays, with millisecond resolution.
    pub lag: Histogram,
}

impl EventLoop {
    pub fn new(name: String) -> Self {
        Self { name, lag: Histogram::default() }
    }

    /// Waits for the next tick and records how late it was.
    pub async fn tick(&self, ticks: &mut Interval) {
        let due = ticks.tick().await;
        self.lag.record(Instant::now().saturating_duration_since(due), 1);
    }

    /// Ticks forever, only to measure the lag.
    pub async fn watch(&self, period: Duration) {
        let mut ticks = Self::ticks(period);
        loop {
            self.tick(&mut ticks).await;
        }
    }

    /// An interval that does not catch up on missed ticks.
    pub fn ticks(period: Duration) -> Interval {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_thread_records_lag() {
        let event_loop = EventLoop::new("serve-0".into());
        let mut ticks = EventLoop::ticks(Duration::from_millis(1));
        event_loop.tick(&mut ticks).await;
        tokio::time::advance(Duration::from_millis(60)).await;
        event_loop.tick(&mut ticks).await;
        let snapshot = event_loop.lag.snapshot();
        // All but the first are later than 50 ms.
        assert_eq!((snapshot.count, snapshot.up_to[7]), (2, 1));
    }
}
