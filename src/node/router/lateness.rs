//! Finds requests that were delayed because this node was paused. Their sender has asked another node long ago, and the
//! client may have announced something else since, which a late request would override.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use tidings_cluster::NodeId;
use tidings_cluster::rpc::announces::Sent;

/// One node's clock may run faster than another's by one part in this many.
const DRIFT: u32 = 1000;
/// A node's clock has lost time, as in a pause of its virtual machine, if its requests are late for this many steps.
const STEPS: u32 = 5;
/// How far both clocks advance in a step, at least: a pause of this node is one step, however long it is.
const STEP: Duration = Duration::from_secs(1);

/// How long requests of each other node take, by the difference between the uptimes of the two nodes, which rarely jumps:
/// the least difference seen is that of a request that did not wait.
#[derive(Default)]
pub struct Lateness {
    nodes: Mutex<HashMap<NodeId, SenderClock>>,
}

struct SenderClock {
    incarnation: u64,
    /// The least difference in milliseconds, as of `at`.
    least: i64,
    at: Duration,
    /// `None` if the last request was in time.
    late: Option<Late>,
}

/// Requests that were late one after the other.
struct Late {
    /// The difference of the first one, in milliseconds.
    difference: i64,
    steps: u32,
    /// The uptimes of this node and of the sender at the last step.
    stepped: [Duration; 2],
}

impl Lateness {
    /// Whether a request took longer than `limit` to get here.
    pub fn is_late(&self, from: &NodeId, sent: Sent, now: Duration, limit: Duration) -> bool {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let difference = millis(now).saturating_sub_unsigned(sent.millis);
        let mut nodes = self.nodes.lock();
        if let Some(pace) = nodes.get_mut(from).filter(|pace| pace.incarnation == sent.incarnation) {
            let drift = millis(now.saturating_sub(pace.at) / DRIFT);
            // Drift of less than a millisecond adds up until it counts.
            if drift > 0 || difference < pace.least {
                pace.least = difference.min(pace.least.saturating_add(drift));
                pace.at = now;
            }
            return pace.is_late(difference, [now, Duration::from_millis(sent.millis)], millis(limit));
        }
        nodes.insert(
            from.clone(),
            SenderClock { incarnation: sent.incarnation, least: difference, at: now, late: None },
        );
        false
    }
}

impl SenderClock {
    /// `uptimes` are those of this node and of the sender.
    fn is_late(&mut self, difference: i64, uptimes: [Duration; 2], limit: i64) -> bool {
        if difference.saturating_sub(self.least) <= limit {
            self.late = None;
            return false;
        }
        // Requests that waited are less and less late; those of a clock that lost time stay as late as they are.
        let late = match &mut self.late {
            Some(late) if late.difference.saturating_sub(difference) <= limit => late,
            late => late.insert(Late { difference, steps: 0, stepped: uptimes }),
        };
        if (0..2).all(|clock| uptimes[clock].saturating_sub(late.stepped[clock]) >= STEP) {
            late.steps += 1;
            late.stepped = uptimes;
        }
        if late.steps < STEPS {
            return true;
        }
        self.least = late.difference.min(difference);
        self.at = uptimes[0];
        self.late = None;
        difference.saturating_sub(self.least) > limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(250);

    fn late(lateness: &Lateness, sent: u64, now: u64) -> bool {
        lateness.is_late(&"a".into(), Sent { incarnation: 1, millis: sent }, Duration::from_millis(now), LIMIT)
    }

    #[test]
    fn what_waited_for_a_paused_node_is_late() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 1_000_000, 50_040));
        assert!(!late(&lateness, 1_000_100, 50_101));
        assert!(!late(&lateness, 1_000_200, 50_451));
        assert!(late(&lateness, 1_000_200, 50_452));
        assert!(late(&lateness, 1_001_000, 60_000));
        assert!(!late(&lateness, 1_010_000, 60_001), "new requests are not");
    }

    #[test]
    fn a_clock_that_runs_slower_is_followed() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 0, 0));
        // A hundredth of a second in a minute, for an hour.
        assert!((1..=60u64).all(|minute| !late(&lateness, minute * 60_000, minute * 60_010)));
        assert!(late(&lateness, 60 * 60_000, 60 * 60_010 + 300));
    }

    #[test]
    fn a_clock_that_lost_time_is_followed_after_five_seconds() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 50_000, 50_000));
        for now in (60_000..80_000).step_by(100) {
            assert_eq!(late(&lateness, now - 10_000, now), now < 65_000, "{now}");
        }
        assert!(late(&lateness, 70_000, 80_300), "what waits from now on is late");
    }

    #[test]
    fn what_waited_for_two_pauses_in_a_row_is_late() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 0, 0));
        // The second pause begins before all that waited for the first one has been read.
        assert!((100..10_000).step_by(100).all(|sent| late(&lateness, sent, 60_000 + sent / 100)));
        assert!((10_000..69_000).step_by(100).all(|sent| late(&lateness, sent, 70_000 + sent / 100)));
        assert!(!late(&lateness, 70_700, 70_700));
    }

    #[test]
    fn a_new_start_has_a_clock_of_its_own() {
        let lateness = Lateness::default();
        assert!(!late(&lateness, 1_000_000, 50_000));
        let restarted = Sent { incarnation: 2, millis: 5 };
        assert!(!lateness.is_late(&"a".into(), restarted, Duration::from_secs(60), LIMIT));
    }
}
