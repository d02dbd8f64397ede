//! Flow control: the number of bytes of deltas that may be in flight to a node.

use std::time::Duration;

use tidings_common::clock::Uptime;

/// The window of an idle stream. The receiver merges this much in about a millisecond.
pub(super) const MIN_WINDOW: usize = 64 << 10;
/// Enough for 250,000 records per second at a round trip of 400 ms.
pub(super) const MAX_WINDOW: usize = 4 << 20;
/// Bounds on the period whose traffic fits into the window.
const MIN_PERIOD: Duration = Duration::from_millis(250);
const MAX_PERIOD: Duration = Duration::from_millis(1_500);

/// A window that holds three round trips of recent traffic.
#[derive(Default)]
pub(super) struct Window {
    /// Exponentially decaying sum of bytes, as of `updated`.
    recent: f64,
    updated: Uptime,
}

impl Window {
    pub(super) fn grow(&mut self, bytes: usize) {
        self.recent += bytes as f64;
    }

    /// Advances to `now`, and returns the size in bytes.
    pub(super) fn advance(&mut self, now: Uptime, round_trip: Duration) -> usize {
        let period = (3 * round_trip).clamp(MIN_PERIOD, MAX_PERIOD);
        self.recent *= (-now.duration_since(self.updated).div_duration_f64(period)).exp();
        self.updated = self.updated.max(now);
        MIN_WINDOW.saturating_add(self.recent as usize).min(MAX_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_bandwidth_delay_product() {
        let mut window = Window::default();
        let mut now = Uptime::ZERO;
        for (per_milli, expected) in [(1_000, MIN_WINDOW + 600_000), (50_000, MAX_WINDOW), (0, MIN_WINDOW)] {
            let mut size = 0;
            for _ in 0..10_000 {
                now += Duration::from_millis(1);
                window.grow(per_milli);
                size = window.advance(now, Duration::from_millis(200));
            }
            assert!(size.abs_diff(expected) < 1_000, "{size} instead of {expected}");
        }
    }
}
