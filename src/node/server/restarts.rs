//! Counts the restarts of other members, which cannot report their own crashes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tidings_api::RecentChange;
use tidings_cluster::{Member, NodeId};

const WINDOW: Duration = Duration::from_mins(5);
/// Restarts within the window that make a crash loop. Graceful ones count too: a failing liveness probe causes those.
const MIN_RESTARTS: usize = 3;
/// A loop has ended once a run has lasted this much longer than the longest before it.
const GRACE: Duration = Duration::from_secs(15);
/// Time for which restarts and stops are listed among the recent changes.
const RETENTION: Duration = Duration::from_hours(1);
const MAX_STARTS: usize = 1000;

#[derive(Default)]
pub(super) struct Restarts(BTreeMap<NodeId, History>);

struct History {
    incarnation: u64,
    /// The uptimes at which this node has noticed restarts.
    starts: VecDeque<Duration>,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    /// This node has never seen the member run.
    Unknown,
    Running,
    /// It has shut down gracefully, at this uptime.
    Stopped(Duration),
    /// Its heartbeats have ceased, at this uptime.
    Silent(Duration),
}

impl History {
    /// Returns what has happened in the last hour, and the uptime of the last event.
    fn describe(&self, now: Duration) -> Option<(String, Duration)> {
        let mut events = Vec::new();
        if let Some(last) = self.starts.back() {
            let count = self.starts.len();
            events.push((format!("has restarted {count} time{}", if count == 1 { "" } else { "s" }), *last));
        }
        match self.state {
            State::Stopped(since) => events.push(("is stopped now".into(), since)),
            State::Silent(since) => events.push(("is silent now".into(), since)),
            State::Unknown | State::Running => {}
        }
        let last = events.iter().map(|(_, time)| *time).max().filter(|last| now.saturating_sub(*last) < RETENTION)?;
        let clauses: Vec<String> = events.into_iter().map(|(clause, _)| clause).collect();
        Some((clauses.join(" and "), last))
    }
}

impl Restarts {
    pub(super) fn observe(&mut self, members: &[Member], now: Duration) {
        let mut before = std::mem::take(&mut self.0);
        for member in members {
            let new = History { incarnation: member.incarnation, starts: VecDeque::new(), state: State::Unknown };
            let mut history = before.remove(&member.id).unwrap_or(new);
            if member.incarnation > history.incarnation {
                history.starts.push_back(now);
                history.incarnation = member.incarnation;
            }
            history.starts.retain(|then| now.saturating_sub(*then) < RETENTION);
            if history.starts.len() > MAX_STARTS {
                history.starts.pop_front();
            }
            history.state = match history.state {
                _ if member.alive => State::Running,
                State::Running if member.has_stopped() => State::Stopped(now),
                State::Running => State::Silent(now),
                unchanged => unchanged,
            };
            self.0.insert(member.id.clone(), history);
        }
    }

    /// Returns the members that are in a crash loop, with their numbers of restarts.
    pub(super) fn looping(&self, now: Duration) -> Vec<(String, usize)> {
        let is_looping = |starts: &[Duration]| {
            let runs = starts.iter().zip(starts.iter().skip(1)).map(|(start, end)| end.saturating_sub(*start));
            let longest = runs.max().unwrap_or_default();
            starts.len() >= MIN_RESTARTS && starts.last().is_some_and(|last| now < *last + longest + GRACE)
        };
        let looping = self.0.iter().filter_map(|(id, history)| {
            let starts: Vec<_> =
                history.starts.iter().copied().filter(|then| now.saturating_sub(*then) < WINDOW).collect();
            is_looping(&starts).then(|| (id.to_string(), starts.len()))
        });
        looping.collect()
    }

    /// Returns a change named `node ID` for each member but `me` that has restarted or stopped in the last hour.
    pub(super) fn changes(&self, me: &str, now: Duration) -> Vec<RecentChange> {
        let changes = self.0.iter().filter(|(id, _)| id.as_str() != me).filter_map(|(id, history)| {
            let (description, last) = history.describe(now)?;
            Some(RecentChange {
                name: format!("node {id}"),
                description,
                age_seconds: now.saturating_sub(last).as_secs(),
            })
        });
        changes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Restarts a node four times, every 20 s. Returns whether it is looping 10 s and 40 s after that.
    fn restarted(leaving: bool) -> [bool; 2] {
        let mut restarts = Restarts::default();
        for incarnation in 0..=4 {
            let member = Member {
                id: "a".into(),
                region: "eu".into(),
                incarnation,
                link: ([127, 0, 0, 1], 1).into(),
                weight: 1,
                replicate: Default::default(),
                leaving,
                stopping: false,
                held: Default::default(),
                suspicions: Default::default(),
                alive: true,
            };
            restarts.observe(&[member], Duration::from_secs(20 * incarnation));
        }
        [90, 120].map(|second| !restarts.looping(Duration::from_secs(second)).is_empty())
    }

    #[test]
    fn restarts_and_stops_are_changes_for_an_hour() {
        let mut restarts = Restarts::default();
        for (second, incarnation, alive) in [(0, 1, true), (10, 2, true), (900, 3, true), (910, 3, false)] {
            let member = Member { incarnation, alive, leaving: !alive, ..Member::example("us-1") };
            let never_seen = Member { alive: false, ..Member::example("us-2") };
            restarts.observe(&[member, never_seen], Duration::from_secs(second));
        }
        let now = Duration::from_secs(915);
        let description = "has restarted 2 times and is stopped now".into();
        assert_eq!(
            restarts.changes("eu-1", now),
            [RecentChange { name: "node us-1".into(), description, age_seconds: 5 }]
        );
        assert!(restarts.changes("us-1", now).is_empty());
        assert!(restarts.changes("eu-1", now + RETENTION).is_empty());
    }

    #[test]
    fn restarts_that_continue_are_a_loop() {
        assert_eq!(restarted(false), [true, false]);
        assert_eq!(restarted(true), [true, false]);
    }
}
