//! Counts the crashes of other members, which cannot report them themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_cluster::{Member, NodeId};
use tidings_common::clock::Uptime;

const WINDOW: Duration = Duration::from_mins(5);
/// Crashes within the window that make a crash loop.
const MIN_CRASHES: usize = 3;
/// A loop has ended once a run has lasted this much longer than the longest before it.
const GRACE: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Restarts(BTreeMap<NodeId, RestartHistory>);

struct RestartHistory {
    incarnation: u64,
    /// This incarnation has announced that it stops, so the start of the next one is no crash.
    has_announced_stop: bool,
    /// The uptimes within the [`WINDOW`] at which this node has noticed a restart that was not announced.
    crashes: Vec<Uptime>,
}

impl Restarts {
    pub(super) fn observe(&mut self, members: &[Member], now: Uptime) {
        let mut before = std::mem::take(&mut self.0);
        for member in members {
            let new =
                RestartHistory { incarnation: member.incarnation, has_announced_stop: false, crashes: Vec::new() };
            let mut history = before.remove(&member.id).unwrap_or(new);
            if member.incarnation > history.incarnation {
                if !history.has_announced_stop {
                    history.crashes.push(now);
                }
                history.incarnation = member.incarnation;
                history.has_announced_stop = false;
            }
            history.has_announced_stop |= member.stopping || member.leaving;
            history.crashes.retain(|then| now.duration_since(*then) < WINDOW);
            self.0.insert(member.id.clone(), history);
        }
    }

    /// Returns the members that are in a crash loop, with their numbers of crashes.
    pub(super) fn looping(&self, now: Uptime) -> Vec<(String, usize)> {
        let is_looping = |crashes: &[Uptime]| {
            let runs = crashes.iter().zip(crashes.iter().skip(1)).map(|(start, end)| end.duration_since(*start));
            let longest = runs.max().unwrap_or_default();
            crashes.len() >= MIN_CRASHES && crashes.last().is_some_and(|last| now < *last + longest + GRACE)
        };
        let looping = self.0.iter().filter(|(_, history)| is_looping(&history.crashes));
        looping.map(|(id, history)| (id.to_string(), history.crashes.len())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Restarts a node four times, every 20 s. Returns whether it is looping 10 s and 40 s after that.
    fn restarted(announces_stops: bool) -> [bool; 2] {
        let mut restarts = Restarts::default();
        for incarnation in 0..=4 {
            for stopping in [false, announces_stops] {
                let member = Member { incarnation, stopping, ..Member::example("eu-1") };
                restarts.observe(&[member], Uptime::from_secs(20 * incarnation));
            }
        }
        [90, 120].map(|second| !restarts.looping(Uptime::from_secs(second)).is_empty())
    }

    #[test]
    fn only_unannounced_restarts_that_continue_are_a_loop() {
        assert_eq!(restarted(false), [true, false]);
        assert_eq!(restarted(true), [false, false]);
    }
}
