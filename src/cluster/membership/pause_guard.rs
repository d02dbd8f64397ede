//! Suspends failure detection after a pause of the local process.
//!
//! A paused process reads no heartbeats. On resuming, it would mark all nodes dead before processing the backlog.

use std::time::Duration;

use tidings_common::clock::Uptime;

/// A wake-up later than this counts as a pause.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// Time for which failure detection is suspended after a pause. However long that was, a few rounds of gossip bring
/// new heartbeats.
const HOLD: Duration = Duration::from_secs(3);

/// Detects pauses from late wake-ups of a periodic task. All times are uptimes.
#[derive(Debug)]
pub struct PauseGuard {
    /// Maximum expected interval between wake-ups.
    period: Duration,
    last: Uptime,
    held_until: Uptime,
    pauses: u64,
}

impl PauseGuard {
    /// Creates a guard for a task that wakes at least once per `period`, most recently at `now`.
    pub fn new(period: Duration, now: Uptime) -> Self {
        Self { period, last: now, held_until: now, pauses: 0 }
    }

    /// Records a wake-up. If it is over a second late, returns the delay and suspends failure detection for three
    /// seconds.
    pub fn wake(&mut self, now: Uptime) -> Option<Duration> {
        let late = now.duration_since(self.last).saturating_sub(self.period);
        self.last = self.last.max(now);
        if late <= PAUSE_THRESHOLD {
            return None;
        }
        self.pauses += 1;
        self.hold(now, HOLD);
        Some(late)
    }

    /// Excludes the time up to `now` from pause detection.
    pub fn restart(&mut self, now: Uptime) {
        self.last = self.last.max(now);
    }

    /// Suspends failure detection for at least `time`.
    pub fn hold(&mut self, now: Uptime, time: Duration) {
        self.held_until = self.held_until.max(now + time);
    }

    /// Whether failure detection is suspended.
    pub fn holds(&self, now: Uptime) -> bool {
        now < self.held_until
    }

    pub fn pauses(&self) -> u64 {
        self.pauses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timely_wakeups_are_not_pauses() {
        let mut guard = PauseGuard::new(Duration::from_millis(250), Uptime::ZERO);
        for at in (0..20_000).step_by(250).chain([21_000, 21_250]) {
            assert_eq!(guard.wake(Uptime::from_millis(at)), None, "{at}");
            assert!(!guard.holds(Uptime::from_millis(at)));
        }
        assert_eq!(guard.pauses(), 0);
    }

    #[test]
    fn hold_does_not_depend_on_the_pause() {
        for pause in [1_001, 60_000] {
            let mut guard = PauseGuard::new(Duration::from_millis(250), Uptime::ZERO);
            let woken = Uptime::from_millis(250 + pause);
            assert_eq!(guard.wake(woken), Some(Duration::from_millis(pause)));
            let end = woken + HOLD;
            assert!(guard.holds(end.saturating_sub(Duration::from_millis(1))), "{pause}");
            assert!(!guard.holds(end), "{pause}");
            assert_eq!(guard.pauses(), 1);
        }
    }

    #[test]
    fn short_pause_keeps_longer_hold() {
        let mut guard = PauseGuard::new(Duration::ZERO, Uptime::ZERO);
        guard.hold(Uptime::ZERO, Duration::from_secs(30));
        guard.wake(Uptime::from_secs(12));
        assert!(guard.holds(Uptime::from_secs(29)));
        assert!(!guard.holds(Uptime::from_secs(30)));
    }
}
