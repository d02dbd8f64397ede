//! What has changed from one list of members to the next.

use crate::membership::member::{Member, Members};

/// A change in the state of a member. The partitions that it holds change all the time, so that is no event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// It is known now; it may be down.
    Joined(Member),
    /// It was down for so long that it is forgotten, or it no longer agrees with this node's settings.
    Left(Member),
    /// Its heartbeats have stopped.
    WentDown(Member),
    /// Its heartbeats arrive again.
    CameBack(Member),
    /// It has restarted.
    Restarted(Member),
    /// It is about to leave.
    Leaving(Member),
}

/// What has changed, in the order of the members' names.
pub fn diff(old: &Members, new: &Members) -> Vec<MemberEvent> {
    let mut events = Vec::new();
    let (mut before, mut after) = (old.0.iter().peekable(), new.0.iter().peekable());
    loop {
        match (before.peek(), after.peek()) {
            (None, None) => return events,
            (Some(was), now) if now.is_none_or(|now| was.id < now.id) => {
                events.extend(before.next().cloned().map(MemberEvent::Left));
            }
            (was, Some(now)) if was.is_none_or(|was| now.id < was.id) => {
                events.extend(after.next().cloned().map(MemberEvent::Joined));
            }
            _ => {
                if let (Some(was), Some(now)) = (before.next(), after.next()) {
                    changed(was, now, &mut events);
                }
            }
        }
    }
}

fn changed(was: &Member, now: &Member, events: &mut Vec<MemberEvent>) {
    let restarted = was.incarnation != now.incarnation;
    if restarted {
        events.push(MemberEvent::Restarted(now.clone()));
    }
    match (was.alive, now.alive) {
        (true, false) => events.push(MemberEvent::WentDown(now.clone())),
        (false, true) if !restarted => events.push(MemberEvent::CameBack(now.clone())),
        _ => {}
    }
    if now.leaving && (restarted || !was.leaving) {
        events.push(MemberEvent::Leaving(now.clone()));
    }
}

impl MemberEvent {
    /// Writes one line to the log.
    pub fn log(&self) {
        match self {
            Self::Joined(Member { id, region, link, alive, .. }) => {
                tracing::info!(event = "member_joined", node = %id, %region, %link, alive, "a node has joined");
            }
            Self::Left(Member { id, .. }) => tracing::info!(event = "member_left", node = %id, "a node has left"),
            Self::WentDown(Member { id, .. }) => tracing::info!(event = "member_down", node = %id, "a node is down"),
            Self::CameBack(Member { id, .. }) => {
                tracing::info!(event = "member_recovered", node = %id, "a node is back")
            }
            Self::Restarted(Member { id, link, .. }) => {
                tracing::info!(event = "member_restarted", node = %id, %link, "a node has restarted")
            }
            Self::Leaving(Member { id, .. }) => {
                tracing::info!(event = "member_leaving", node = %id, "a node is about to leave")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberEvent::*;
    use tidings_swarm::Partition;

    #[test]
    fn each_change_is_reported_once() {
        let up = || Member::example("m");
        let down = || Member { alive: false, ..up() };
        let leaving = || Member { leaving: true, ..up() };
        let restarted = || Member { incarnation: 2, ..up() };
        let restarted_down = || Member { alive: false, ..restarted() };
        let holding = || Member { held: [Partition(3)].into_iter().collect(), ..up() };
        let cases = [
            (None, Some(up()), vec![Joined(up())]),
            (Some(up()), None, vec![Left(up())]),
            (Some(up()), Some(up()), vec![]),
            (Some(up()), Some(holding()), vec![]),
            (Some(up()), Some(down()), vec![WentDown(down())]),
            (Some(down()), Some(up()), vec![CameBack(up())]),
            (Some(up()), Some(leaving()), vec![Leaving(leaving())]),
            (Some(leaving()), Some(leaving()), vec![]),
            (Some(up()), Some(restarted()), vec![Restarted(restarted())]),
            (Some(down()), Some(restarted()), vec![Restarted(restarted())]),
            (Some(up()), Some(restarted_down()), vec![Restarted(restarted_down()), WentDown(restarted_down())]),
            (Some(restarted_down()), Some(restarted()), vec![CameBack(restarted())]),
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
