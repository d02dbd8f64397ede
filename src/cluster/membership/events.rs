//! Membership events, derived by comparing successive member lists.

use itertools::{EitherOrBoth, Itertools};

use crate::membership::member::{Member, Members};

/// A member state change. Changes to held partitions are too frequent to be reported.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
// These names are the values of the span attribute `tidings.change`.
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum MemberEvent {
    /// Added to the list, possibly already down.
    Joined(Member),
    /// Removed after a long downtime or because of incompatible settings.
    Left(Member),
    /// Heartbeats stopped without notice.
    Down(Member),
    /// Exited after it was told to stop or to leave.
    Stopped(Member),
    /// Heartbeats resumed.
    Recovered(Member),
    /// The incarnation changed.
    Restarted(Member),
    /// Started a graceful leave.
    Leaving(Member),
}

/// Returns the events between two member lists, sorted by node id.
pub fn diff(old: &Members, new: &Members) -> Vec<MemberEvent> {
    let mut events = Vec::new();
    for pair in old.0.iter().merge_join_by(new.0.iter(), |was, now| was.id.cmp(&now.id)) {
        match pair {
            EitherOrBoth::Left(was) => events.push(MemberEvent::Left(was.clone())),
            EitherOrBoth::Right(now) => events.push(MemberEvent::Joined(now.clone())),
            EitherOrBoth::Both(was, now) => changed(was, now, &mut events),
        }
    }
    events
}

fn changed(was: &Member, now: &Member, events: &mut Vec<MemberEvent>) {
    let restarted = was.incarnation != now.incarnation;
    if restarted {
        // A quick restart is over before the heartbeats are missed.
        if was.alive && was.stopping {
            events.push(MemberEvent::Stopped(was.clone()));
        }
        events.push(MemberEvent::Restarted(now.clone()));
    }
    match (was.alive, now.alive) {
        (true, false) if now.stopping => events.push(MemberEvent::Stopped(now.clone())),
        (true, false) => events.push(MemberEvent::Down(now.clone())),
        (false, true) if !restarted => events.push(MemberEvent::Recovered(now.clone())),
        _ => {}
    }
    if now.leaving && (restarted || !was.leaving) {
        events.push(MemberEvent::Leaving(now.clone()));
    }
}

impl MemberEvent {
    /// Returns the member whose state has changed.
    pub fn member(&self) -> &Member {
        use MemberEvent::{Down, Joined, Leaving, Left, Recovered, Restarted, Stopped};
        let (Joined(it) | Left(it) | Down(it) | Stopped(it) | Recovered(it) | Restarted(it) | Leaving(it)) = self;
        it
    }

    /// Whether a member of `before` has ended without notice. It may have restarted before it was missed.
    pub fn is_failure(&self, before: &Members) -> bool {
        let was_running = before.get(&self.member().id).is_some_and(|was| was.alive && !was.stopping);
        was_running && matches!(self, Self::Down(_) | Self::Restarted(_))
    }

    pub(crate) fn log(&self) {
        match self {
            Self::Joined(Member { id, region, link, alive, .. }) => {
                tracing::info!(event = "member_joined", node = %id, %region, %link, alive, "node joined");
            }
            Self::Left(Member { id, .. }) => tracing::info!(event = "member_left", node = %id, "node left"),
            Self::Down(Member { id, .. }) => tracing::info!(event = "member_down", node = %id, "node is down"),
            Self::Stopped(Member { id, .. }) => tracing::info!(event = "member_stopped", node = %id, "node stopped"),
            Self::Recovered(Member { id, .. }) => {
                tracing::info!(event = "member_recovered", node = %id, "node recovered")
            }
            Self::Restarted(Member { id, link, .. }) => {
                tracing::info!(event = "member_restarted", node = %id, %link, "node restarted")
            }
            Self::Leaving(Member { id, .. }) => {
                tracing::info!(event = "member_leaving", node = %id, "node is leaving")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use MemberEvent::*;
    use tidings_swarm::Partition;

    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let up = || Member::example("m");
        let down = || Member { alive: false, ..up() };
        let leaving = || Member { leaving: true, ..up() };
        let restarted = || Member { incarnation: 2, ..up() };
        let restarted_down = || Member { alive: false, ..restarted() };
        let stopping = || Member { stopping: true, ..up() };
        let stopped = || Member { alive: false, ..stopping() };
        let crashed_while_leaving = || Member { alive: false, ..leaving() };
        let holding = || Member { held: [Partition(3)].into_iter().collect(), ..up() };
        let cases = [
            (None, Some(up()), vec![Joined(up())]),
            (Some(up()), None, vec![Left(up())]),
            (Some(up()), Some(up()), vec![]),
            (Some(up()), Some(holding()), vec![]),
            (Some(up()), Some(down()), vec![Down(down())]),
            (Some(up()), Some(stopping()), vec![]),
            (Some(stopping()), Some(stopped()), vec![Stopped(stopped())]),
            (Some(stopping()), Some(restarted()), vec![Stopped(stopping()), Restarted(restarted())]),
            (Some(stopped()), Some(restarted()), vec![Restarted(restarted())]),
            (Some(leaving()), Some(crashed_while_leaving()), vec![Down(crashed_while_leaving())]),
            (Some(down()), Some(up()), vec![Recovered(up())]),
            (Some(up()), Some(leaving()), vec![Leaving(leaving())]),
            (Some(leaving()), Some(leaving()), vec![]),
            (Some(up()), Some(restarted()), vec![Restarted(restarted())]),
            (Some(down()), Some(restarted()), vec![Restarted(restarted())]),
            (Some(up()), Some(restarted_down()), vec![Restarted(restarted_down()), Down(restarted_down())]),
            (Some(restarted_down()), Some(restarted()), vec![Recovered(restarted())]),
        ];
        for (old, new, events) in cases {
            // Neighbours that do not change.
            let around = |middle: Option<Member>| {
                let all = [Some(Member::example("a")), middle, Some(Member::example("z"))];
                Members(all.into_iter().flatten().collect())
            };
            assert_eq!(diff(&around(old.clone()), &around(new.clone())), events, "{old:?} {new:?}");
            let alone = |middle: Option<Member>| Members(middle.into_iter().collect());
            assert_eq!(diff(&alone(old), &alone(new)), events);
        }
    }
}
