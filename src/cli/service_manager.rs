//! Reports to systemd, or to another service manager that sets `NOTIFY_SOCKET`, what this process is doing
//! ([sd_notify(3)](https://www.freedesktop.org/software/systemd/man/latest/sd_notify.html)). Without one, nothing happens.

use std::sync::Arc;

use sd_notify::NotifyState;
use tokio::time::interval;

use tidings_common::telemetry::event_loop::EventLoop;

/// Clients are served. `status` is a line for `systemctl status`.
pub fn notify_ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Files are being reloaded, until [`notify_ready`].
pub fn notify_reloading() {
    // systemd compares the time with that of its request.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!("cannot read the monotonic clock for the service manager: {error}"),
    }
}

/// The node stops by itself or by a signal.
pub fn notify_stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Resets the watchdog of the service manager, if it has one, for as long as all of these event loops run.
pub async fn feed_watchdog(event_loops: Vec<Arc<EventLoop>>) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let mut progress = Progress::default();
    let mut checks = interval(limit / 3);
    loop {
        checks.tick().await;
        match progress.stuck(&event_loops) {
            None => notify(&[NotifyState::Watchdog]),
            Some(name) => tracing::error!("thread {name} has not run for {:?}: the watchdog will end it", limit / 3),
        }
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!("cannot notify the service manager: {error}");
    }
}

/// How often each event loop had ticked at the last check.
#[derive(Default)]
struct Progress {
    ticks: Vec<u64>,
}

impl Progress {
    /// The name of an event loop that has not ticked since the last check.
    fn stuck<'e>(&mut self, event_loops: &'e [Arc<EventLoop>]) -> Option<&'e str> {
        let ticks: Vec<_> = event_loops.iter().map(|event_loop| event_loop.lag.spread().count).collect();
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
    fn an_event_loop_that_does_not_tick_is_stuck() {
        let event_loops = ["control", "serve-0"].map(|name| Arc::new(EventLoop::new(name.into())));
        let tick = |at: usize| event_loops[at].lag.record(Duration::ZERO, 1);
        let mut progress = Progress::default();
        assert_eq!(progress.stuck(&event_loops), None, "nothing is known yet");
        tick(0);
        assert_eq!(progress.stuck(&event_loops), Some("serve-0"));
        tick(0);
        tick(1);
        assert_eq!(progress.stuck(&event_loops), None);
    }
}
