//! Tells routine from faults by how long a condition lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_api::ConditionId;

/// Time for the nodes to notice a start or a stop, and to connect.
pub(super) const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// Time for a node to restart, or to fetch its data afterwards.
pub const RESTART_GRACE: Duration = Duration::from_secs(60);

/// The transient conditions that have held without a break.
#[derive(Debug, Default)]
pub(super) struct Onsets(BTreeMap<ConditionId, Onset>);

#[derive(Clone, Copy, Debug)]
struct Onset {
    /// The uptime at the first evaluation that raised the condition.
    since: Duration,
    /// The longest that any evaluation has allowed: the evidence of a graceful stop ends just before the node is back.
    grace: Duration,
}

impl Onsets {
    /// Records the transient conditions of one evaluation with their grace periods, and forgets all others.
    pub(super) fn update(&mut self, conditions: impl Iterator<Item = (ConditionId, Duration)>, now: Duration) {
        let before = std::mem::take(&mut self.0);
        for (id, grace) in conditions {
            let known = before.get(&id).copied().unwrap_or(Onset { since: now, grace });
            let onset = self.0.entry(id).or_insert(known);
            onset.grace = onset.grace.max(grace);
        }
    }

    /// Whether a condition is within its grace period.
    pub(super) fn is_recent(&self, id: &ConditionId, now: Duration) -> bool {
        self.0.get(id).is_some_and(|onset| now.saturating_sub(onset.since) < onset.grace)
    }
}

#[cfg(test)]
mod tests {
    use tidings_api::Severity::{Error, Warning};

    use super::super::kind::{Kind, Raised};
    use super::*;

    #[test]
    fn transient_condition_becomes_an_error_if_it_lasts() {
        let mut onsets = Onsets::default();
        let mut severity_at = |second, graces: &[Duration]| {
            let mut raised = Raised::new("eu-1");
            for grace in graces {
                raised.transient(Kind::Loading, "eu-1", String::new(), *grace);
            }
            raised.excuse_recent(&mut onsets, Duration::from_secs(second));
            raised.finish().first().map(|condition| condition.severity)
        };
        assert_eq!(severity_at(100, &[RESTART_GRACE]), Some(Warning));
        assert_eq!(severity_at(159, &[RESTART_GRACE]), Some(Warning));
        assert_eq!(severity_at(160, &[RESTART_GRACE]), Some(Error));
        assert_eq!(severity_at(161, &[]), None);
        assert_eq!(severity_at(162, &[RESTART_GRACE]), Some(Warning), "the time starts again");
        assert_eq!(severity_at(163, &[Duration::ZERO]), Some(Warning), "the grace period does not shrink");
    }

    #[test]
    fn other_rule_for_the_same_condition_is_not_excused() {
        let mut raised = Raised::new("eu-1");
        raised.transient(Kind::Loading, "eu-1", String::new(), RESTART_GRACE);
        raised.own(Kind::Loading, String::new());
        raised.excuse_recent(&mut Onsets::default(), Duration::ZERO);
        assert_eq!(raised.finish()[0].severity, Error);
    }
}
