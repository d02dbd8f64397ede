//! Ties the systemd watchdog to the progress of event loops.

use std::sync::Arc;

use tidings_common::systemd::{notify_watchdog, watchdog_timeout};
use tokio::time::interval;

use crate::event_loop::EventLoop;

/// Pings the systemd watchdog while all `event_loops` make progress. Returns immediately if it is disabled.
pub async fn feed_watchdog(event_loops: Vec<Arc<EventLoop>>) {
    let Some(limit) = watchdog_timeout() else { return };
    let mut progress = Progress::default();
    let mut checks = interval(limit / 3);
    loop {
        checks.tick().await;
        match progress.stalled(&event_loops) {
            None => notify_watchdog(),
            Some(name) => tracing::error!("thread {name} stalled for {:?}; withholding the watchdog ping", limit / 3),
        }
    }
}

/// Tick count of each event loop at the previous check.
#[derive(Default)]
struct Progress {
    ticks: Vec<u64>,
}

impl Progress {
    /// Returns the name of an event loop that has not ticked since the previous check.
    fn stalled<'e>(&mut self, event_loops: &'e [Arc<EventLoop>]) -> Option<&'e str> {
        let ticks: Vec<_> = event_loops.iter().map(|event_loop| event_loop.lag.snapshot().count).collect();
        let before = std::mem::replace(&mut self.ticks, ticks);
        let mut both = before.iter().zip(&self.ticks);
        both.position(|(before, now)| before == now).map(|at| event_loops[at].name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn detects_stalled_event_loop() {
        let event_loops = ["control", "serve-0"].map(|name| Arc::new(EventLoop::new(name.into())));
        let tick = |at: usize| event_loops[at].lag.record(Duration::ZERO, 1);
        let mut progress = Progress::default();
        assert_eq!(progress.stalled(&event_loops), None, "the first check has no baseline");
        tick(0);
        assert_eq!(progress.stalled(&event_loops), Some("serve-0"));
        tick(0);
        tick(1);
        assert_eq!(progress.stalled(&event_loops), None);
    }
}
