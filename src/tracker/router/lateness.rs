//! Measures how long a forwarded request was delayed by retransmissions or by a pause of this node.
//!
//! Its clients may have sent newer announces elsewhere in the meantime, which it must not override.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_cluster::NodeId;
use tidings_cluster::rpc::announces::Sent;

/// Tolerated clock drift between nodes: one part in this many.
const DRIFT_DIVISOR: u32 = 1000;
/// Consecutive late steps after which the sender's clock is assumed to have lost time, as in a VM pause.
const REBASE_STEPS: u32 = 5;
/// Minimum advance of both clocks per step, so that a local pause of any length counts as one step.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// Estimates request delay from the difference between local and sender uptime.
///
/// The offset between the clocks rarely jumps, so the minimum observed difference corresponds to no delay.
#[derive(Default)]
pub(crate) struct Lateness {
    nodes: Mutex<HashMap<NodeId, SenderClock>>,
}

struct SenderClock {
    incarnation: u64,
    /// Minimum difference in milliseconds, as of `at`.
    min_difference: i64,
    at: Duration,
    /// `None` if the last request was on time.
    late: Option<LateStreak>,
}

/// A run of consecutive late requests.
struct LateStreak {
    /// Uptime difference of the first request, in milliseconds.
    difference: i64,
    steps: u32,
    /// Local and sender uptime at the last step.
    stepped: [Duration; 2],
}

impl Lateness {
    /// Returns how much longer a request took than the fastest ones from its sender.
    ///
    /// A steady delay above `limit` is attributed to the sender's clock, and becomes the new baseline.
    pub(crate) fn delay(&self, from: &NodeId, sent: Sent, now: Duration, limit: Duration) -> Duration {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let difference = millis(now).saturating_sub_unsigned(sent.millis);
        let mut nodes = self.nodes.lock();
        if let Some(sender) = nodes.get_mut(from).filter(|sender| sender.incarnation == sent.incarnation) {
            let drift = millis(now.saturating_sub(sender.at) / DRIFT_DIVISOR);
            // Let sub-millisecond drift accumulate.
            if drift > 0 || difference < sender.min_difference {
                sender.min_difference = difference.min(sender.min_difference.saturating_add(drift));
                sender.at = now;
            }
            sender.track_streak(difference, [now, Duration::from_millis(sent.millis)], millis(limit));
            return Duration::from_millis(difference.abs_diff(sender.min_difference));
        }
        nodes.insert(
            from.clone(),
            SenderClock { incarnation: sent.incarnation, min_difference: difference, at: now, late: None },
        );
        Duration::ZERO
    }
}

impl SenderClock {
    /// Rebases after a long run of late requests. `uptimes` holds the local and sender uptime.
    fn track_streak(&mut self, difference: i64, uptimes: [Duration; 2], limit: i64) {
        if difference.saturating_sub(self.min_difference) <= limit {
            self.late = None;
            return;
        }
        // The delay shrinks as a backlog drains, but stays constant if the sender's clock lost time.
        let late = match &mut self.late {
            Some(late) if late.difference.saturating_sub(difference) <= limit => late,
            late => late.insert(LateStreak { difference, steps: 0, stepped: uptimes }),
        };
        if (0..2).all(|clock| uptimes[clock].saturating_sub(late.stepped[clock]) >= STEP_INTERVAL) {
            late.steps += 1;
            late.stepped = uptimes;
        }
        if late.steps < REBASE_STEPS {
            return;
        }
        self.min_difference = late.difference.min(difference);
        self.at = uptimes[0];
        self.late = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(250);

    fn late(lateness: &Lateness, sent: u64, now: u64) -> bool {
        let sent = Sent { incarnation: 1, millis: sent, age_millis: 0 };
        lateness.delay(&"a".into(), sent, Duration::from_millis(now), LIMIT) > LIMIT
    }

    #[test]
    fn requests_queued_during_pause_are_late() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 1_000_000, 50_040));
        assert!(!late(&lateness, 1_000_100, 50_101));
        assert!(!late(&lateness, 1_000_200, 50_451));
        assert!(late(&lateness, 1_000_200, 50_452));
        assert!(late(&lateness, 1_001_000, 60_000));
        assert!(!late(&lateness, 1_010_000, 60_001), "requests sent after the pause are on time");
    }

    #[test]
    fn tolerates_clock_drift() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 0, 0));
        // 10 ms of drift per minute, for an hour.
        assert!((1..=60u64).all(|minute| !late(&lateness, minute * 60_000, minute * 60_010)));
        assert!(late(&lateness, 60 * 60_000, 60 * 60_010 + 300));
    }

    #[test]
    fn rebases_after_sender_clock_loses_time() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 50_000, 50_000));
        for now in (60_000..80_000).step_by(100) {
            assert_eq!(late(&lateness, now - 10_000, now), now < 65_000, "{now}");
        }
        assert!(late(&lateness, 70_000, 80_300), "delays must be detected against the new baseline");
    }

    #[test]
    fn detects_consecutive_pauses() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 0, 0));
        // The second pause starts before the backlog of the first has drained.
        assert!((100..10_000).step_by(100).all(|sent| late(&lateness, sent, 60_000 + sent / 100)));
        assert!((10_000..69_000).step_by(100).all(|sent| late(&lateness, sent, 70_000 + sent / 100)));
        assert!(!late(&lateness, 70_700, 70_700));
    }

    #[test]
    fn new_incarnation_resets_baseline() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 1_000_000, 50_000));
        let restarted = Sent { incarnation: 2, millis: 5, age_millis: 0 };
        assert!(lateness.delay(&"a".into(), restarted, Duration::from_secs(60), LIMIT).is_zero());
    }
}
