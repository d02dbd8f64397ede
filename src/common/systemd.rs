//! Readiness and watchdog notifications for systemd
//! ([sd_notify(3)](https://www.freedesktop.org/software/systemd/man/latest/sd_notify.html)).
//!
//! All functions are no-ops unless `NOTIFY_SOCKET` is set.

use std::time::Duration;

use sd_notify::NotifyState;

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

/// Returns the time within which systemd expects each [`notify_watchdog`], or `None` if the watchdog is disabled.
pub fn watchdog_timeout() -> Option<Duration> {
    sd_notify::watchdog_enabled()
}

/// Reports that the process is making progress.
pub fn notify_watchdog() {
    notify(&[NotifyState::Watchdog]);
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!("cannot notify the service manager: {error}");
    }
}
