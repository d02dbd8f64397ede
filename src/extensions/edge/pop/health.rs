//! Health state machine with hysteresis and flap damping. Performs no I/O and reads no clock.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_common::clock::Uptime;

/// Thresholds and intervals of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthPolicy {
    /// Consecutive passes required to become healthy.
    pub rise: u32,
    /// Consecutive failures required to become unhealthy.
    pub fall: u32,
    /// Interval between checks in the steady state.
    pub interval: Duration,
    /// Interval between checks while a transition is pending.
    pub fast_interval: Duration,
}

/// Repeated transitions to unhealthy within this window lengthen the hold-down.
const FLAP_WINDOW: Duration = Duration::from_secs(15 * 60);
/// Hold-down after the first, second and later transitions to unhealthy. Limits route changes to six in ten minutes.
const HOLD_DOWNS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(2 * 60), Duration::from_secs(10 * 60)];

/// Health of a PoP or address, derived from a sequence of check results.
#[derive(Debug)]
pub struct Health {
    policy: HealthPolicy,
    verdict: Option<bool>,
    /// Latest result and the length of its streak.
    last: (bool, u32),
    /// Uptimes of recent transitions to unhealthy.
    falls: VecDeque<Uptime>,
    /// The end of the latest hold-down.
    held_until: Uptime,
}

impl Health {
    pub fn new(policy: HealthPolicy) -> Self {
        Self { policy, verdict: None, last: (false, 0), falls: VecDeque::new(), held_until: Uptime::ZERO }
    }

    /// Whether the target is healthy. `None` until a threshold is reached, so that an agent restart moves no traffic.
    pub fn verdict(&self) -> Option<bool> {
        self.verdict
    }

    /// Records a check result at uptime `now`. Returns whether the verdict changed.
    pub fn observe(&mut self, passed: bool, now: Uptime) -> bool {
        let streak = if passed == self.last.0 { self.last.1.saturating_add(1) } else { 1 };
        self.last = (passed, streak);
        let needed = if passed { self.policy.rise } else { self.policy.fall };
        if self.verdict == Some(passed) || streak < needed || now < self.held_until {
            return false;
        }
        self.verdict = Some(passed);
        if !passed {
            self.falls.retain(|fall| now.duration_since(*fall) < FLAP_WINDOW);
            self.held_until = now + HOLD_DOWNS[self.falls.len().min(HOLD_DOWNS.len() - 1)];
            self.falls.push_back(now);
        }
        true
    }

    /// Records a pass by a tracker that is not ready yet. Resets the streak without counting toward `rise`.
    pub(crate) fn observe_not_ready(&mut self) {
        self.last.1 = 0;
    }

    /// Forgets past failures and ends a hold-down. Restarts during maintenance are not flapping.
    pub(crate) fn reset_damping(&mut self) {
        self.falls.clear();
        self.end_hold_down();
    }

    /// Lets the next passing checks restore the target. A further failure still counts as flapping.
    pub(super) fn end_hold_down(&mut self) {
        self.held_until = Uptime::ZERO;
    }

    /// Returns the remaining time for which flap damping keeps the target unhealthy.
    pub(crate) fn hold_down(&self, now: Uptime) -> Duration {
        self.held_until.duration_since(now)
    }

    /// Returns the delay before the next check.
    pub fn next_check(&self, now: Uptime) -> Duration {
        let changes = self.verdict != Some(self.last.0) && now >= self.held_until;
        if changes { self.policy.fast_interval } else { self.policy.interval }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const POLICY: HealthPolicy =
        HealthPolicy { rise: 3, fall: 3, interval: Duration::from_secs(1), fast_interval: Duration::from_millis(200) };

    /// Simulates checks until `end` and returns the times of all transitions.
    fn changes(mut passes: impl FnMut(Uptime) -> bool, end: Uptime) -> Vec<Uptime> {
        let mut health = Health::new(POLICY);
        let mut now = Uptime::ZERO;
        let mut changes = Vec::new();
        while now < end {
            if health.observe(passes(now), now) {
                changes.push(now);
            }
            now += health.next_check(now);
        }
        changes
    }

    #[test]
    fn transitions_within_seconds() {
        let at = Uptime::from_secs;
        let changes = changes(|now| !(at(60)..at(90)).contains(&now), at(200));
        let [first, fall, rise] = changes[..] else { panic!("{changes:?}") };
        assert!(first <= at(1) && fall <= at(60) + Duration::from_millis(1400), "{changes:?}");
        assert!((at(90)..at(92)).contains(&rise), "{changes:?}");
    }

    #[test]
    fn ignores_isolated_failures() {
        let failures = |now: Uptime| now.as_secs().is_multiple_of(10) && now.since_start().subsec_millis() < 200;
        assert_eq!(changes(|now| now == Uptime::ZERO || !failures(now), Uptime::from_secs(600)).len(), 1);
    }

    #[test]
    fn no_verdict_before_threshold() {
        let mut health = Health::new(POLICY);
        for (second, passed) in [true, true, false, false, true, true].into_iter().enumerate() {
            assert!(!health.observe(passed, Uptime::from_secs(second as u64)));
            assert_eq!(health.verdict(), None);
        }
        assert!(health.observe(true, Uptime::from_secs(6)));
        assert_eq!(health.verdict(), Some(true));
    }

    #[test]
    fn unready_tracker_keeps_verdict() {
        let mut health = Health::new(POLICY);
        let fails = |health: &mut Health| (0..2).any(|_| health.observe(false, Uptime::ZERO));
        for _ in 0..5 {
            assert!(!fails(&mut health));
            health.observe_not_ready();
        }
        assert_eq!(health.verdict(), None);
        assert!(!fails(&mut health) && health.observe(false, Uptime::ZERO));
        for _ in 0..5 {
            health.observe_not_ready();
        }
        assert_eq!(health.verdict(), Some(false));
    }

    #[test]
    fn maintenance_does_not_count_as_flapping() {
        let mut health = Health::new(POLICY);
        let observe = |health: &mut Health, passed| (0..3).any(|_| health.observe(passed, Uptime::ZERO));
        assert!(observe(&mut health, false) && observe(&mut health, true) && observe(&mut health, false));
        assert_eq!(health.hold_down(Uptime::ZERO), HOLD_DOWNS[1]);
        assert!(!observe(&mut health, true));
        health.reset_damping();
        assert!(observe(&mut health, true));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn damping_bounds_route_changes(
            lengths in prop::collection::vec(1u64..40_000, 1..400),
        ) {
            let mut left = lengths.iter().cycle();
            let mut until = Uptime::ZERO;
            let mut passes = true;
            let checks = |now| {
                while now >= until {
                    until += Duration::from_millis(*left.next().unwrap());
                    passes = !passes;
                }
                passes
            };
            let changes = changes(checks, Uptime::from_secs(2 * 3600));
            for (at, change) in changes.iter().enumerate() {
                let within = changes[at..].iter().take_while(|later| **later <= *change + Duration::from_secs(600));
                prop_assert!(within.count() <= 6, "{changes:?}");
            }
        }
    }
}
