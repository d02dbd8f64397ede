//! Readiness and watchdog notifications for systemd
//! ([sd_notify(3)](https://www.freedesktop.org/software/systemd/man/latest/sd_notify.html)).
//!
//! All functions are no-ops unless `NOTIFY_SOCKET` is set.

use std::sync::Arc;

use sd_notify::NotifyState;
use tokio::time::interval;

use crate::telemetry::event_loop::EventLoop;

/// Reports that startup or a reload has finished. `status` is shown by `systemctl status`.
pub fn notify_ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Reports that a reload has started. Call [`notify_ready`] when it has finished.
pub fn notify_reloading() {
    // systemd uses the timestamp to match the notification to its reload request.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!("cannot read the monotonic clock for the service manager: {error}"),
    }
}

/// Reports that shutdown has started.
pub fn notify_stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Pings the systemd watchdog while all `event_loops` make progress. Returns immediately if it is disabled.
pub async fn feed_watchdog(event_loops: Vec<Arc<EventLoop>>) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let mut progress = Progress::default();
    let mut checks = interval(limit / 3);
    loop {
        checks.tick().await;
        match progress.stalled(&event_loops) {
            None => notify(&[NotifyState::Watchdog]),
            Some(name) => tracing::error!("thread {name} stalled for {:?}; withholding the watchdog ping", limit / 3),
        }
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!("cannot notify the service manager: {error}");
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
