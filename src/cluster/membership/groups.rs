//! Which of several groups of nodes that disagree is the cluster.
//!
//! All nodes judge by the same rules, so that those that see the same nodes come to the same result. The time at which
//! a node says that it started decides only when nothing else does: a clock may be wrong.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::gossip::clocks::ClockReading;
use crate::membership::advertised::{Advertised, Me};
use crate::membership::conflict::{Difference, Disagreement};
use crate::membership::member::NodeId;
use tidings_swarm::MAX_SKEW;

/// What is known of a node that may be one of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Voter {
    established: bool,
    /// When it started, by its own clock; 0 if that does not count.
    incarnation: u64,
}

/// Nodes that agree with each other.
#[derive(Debug, Default)]
pub struct Group {
    voters: BTreeMap<NodeId, Voter>,
}

impl Group {
    /// Adds a node, once.
    pub fn add(&mut self, said: &Advertised) {
        self.insert(said.me.id.clone(), !said.held.is_empty(), said.me.incarnation);
    }

    fn insert(&mut self, node: NodeId, established: bool, incarnation: u64) {
        let voter = self.voters.entry(node).or_insert(Voter { established, incarnation });
        voter.established |= established;
    }

    /// Whether this group is the cluster rather than the other one. What decides, in this order: having more than one node,
    /// so that a single node never beats nodes that agree; holding partitions; having more nodes; having started first.
    fn beats(&self, other: &Self, by_start: bool) -> bool {
        self.rank(by_start) > other.rank(by_start)
    }

    /// Whether some of its nodes hold partitions.
    fn is_established(&self) -> bool {
        self.voters.values().any(|voter| voter.established)
    }

    fn rank(&self, by_start: bool) -> impl Ord {
        let started = |voter: &Voter| if by_start { voter.incarnation } else { 0 };
        let first = self.voters.iter().map(|(node, voter)| (started(voter), Some(node))).min();
        let first = first.unwrap_or((u64::MAX, None));
        (self.voters.len() > 1, self.is_established(), self.voters.len(), Reverse(first))
    }
}

/// The nodes that this one does not admit, by what they disagree about.
#[derive(Debug, Default)]
pub struct Others {
    by_settings: Vec<(Me, Difference, Group)>,
    by_clock: BTreeMap<NodeId, (i64, bool)>,
}

impl Others {
    /// A living node with other settings.
    pub fn add(&mut self, said: &Advertised, difference: Difference) {
        // Nodes of this region may agree in all that and still have different `cluster.replicate`.
        let same = |(me, of, _): &(Me, Difference, Group)| agreed(me) == agreed(&said.me) && *of == difference;
        let at = self.by_settings.iter().position(same).unwrap_or_else(|| {
            self.by_settings.push((said.me.clone(), difference, Group::default()));
            self.by_settings.len() - 1
        });
        self.by_settings[at].2.add(said);
    }

    /// A node whose clock is too far off.
    pub fn add_clock(&mut self, reading: &ClockReading) {
        self.by_clock.insert(reading.node.clone(), (reading.millis, reading.established));
    }

    /// The gravest disagreement between them and the nodes that agree with this one. Those of its region, `neighbours`, decide
    /// alone what the region shares with others.
    pub fn disagreement(self, agreeing: &Group, neighbours: &Group) -> Option<Disagreement> {
        let settings = self.by_settings.into_iter().map(|(_, difference, group)| (difference, group));
        let groups = settings.chain(clock_groups(self.by_clock));
        let judged = groups.filter_map(|(difference, group)| {
            let node = group.voters.keys().next()?.clone();
            let ours = if matches!(difference, Difference::Replicate { .. }) { neighbours } else { agreeing };
            let outvoted = match difference {
                // One node alone may be all of a region that holds partitions.
                Difference::Replicate { .. } if group.is_established() != ours.is_established() => {
                    group.is_established()
                }
                _ => group.beats(ours, !matches!(difference, Difference::Clock { .. })),
            };
            Some(Disagreement { node, agree: group.voters.len() - 1, difference, outvoted })
        });
        judged.max_by_key(|it| (it.outvoted, it.agree, Reverse(it.node.clone())))
    }
}

/// What all nodes of a cluster have in common.
fn agreed(me: &Me) -> (u16, u8, u16, u64, [u16; 2]) {
    (me.partitions, me.replicas, me.peer_ttl, me.secret, me.versions)
}

/// Groups nodes whose clocks are close to each other.
fn clock_groups(nodes: BTreeMap<NodeId, (i64, bool)>) -> Vec<(Difference, Group)> {
    let mut nodes: Vec<_> =
        nodes.into_iter().map(|(node, (millis, established))| (millis, node, established)).collect();
    nodes.sort();
    let mut groups: Vec<(i64, Group)> = Vec::new();
    for (millis, node, established) in nodes {
        let near = |first: i64| u128::from(millis.abs_diff(first)) <= MAX_SKEW.as_millis();
        if !groups.last().is_some_and(|(first, _)| near(*first)) {
            groups.push((millis, Group::default()));
        }
        if let Some((_, group)) = groups.last_mut() {
            group.insert(node, established, 0);
        }
    }
    groups.into_iter().map(|(millis, group)| (Difference::Clock { millis }, group)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(nodes: &[(&str, bool, u64)]) -> Group {
        let mut group = Group::default();
        nodes
            .iter()
            .for_each(|(node, established, incarnation)| group.insert((*node).into(), *established, *incarnation));
        group
    }

    #[test]
    fn of_two_groups_the_cluster_is_the_one_that_was_there() {
        // Each beats all that follow.
        let ranking = [
            group(&[("x", true, 9), ("y", false, 9), ("z", false, 9)]),
            group(&[("x", true, 9), ("y", false, 9)]),
            group(&[("x", false, 9), ("y", false, 9), ("z", false, 9)]),
            group(&[("x", false, 8), ("y", false, 9)]),
            group(&[("x", false, 9), ("y", false, 9)]),
            group(&[("x", true, 9)]),
            group(&[("z", false, 7)]),
            group(&[("a", false, 8)]),
            group(&[("b", false, 8)]),
        ];
        for (at, better) in ranking.iter().enumerate() {
            for worse in &ranking[at + 1..] {
                assert!(better.beats(worse, true) && !worse.beats(better, true), "{better:?} {worse:?}");
            }
            assert!(!better.beats(better, true));
        }
        assert!(group(&[("a", false, 8)]).beats(&group(&[("z", false, 7)]), false), "a clock may be wrong");
    }

    #[test]
    fn clocks_near_each_other_are_one_opinion() {
        let clock =
            |node: &str, seconds: i64| ClockReading { node: node.into(), millis: seconds * 1000, established: true };
        let mut others = Others::default();
        for (node, seconds) in [("b", 120), ("c", 130), ("d", -90), ("e", 170), ("f", 200)] {
            others.add_clock(&clock(node, seconds));
        }
        let ours = group(&[("a", true, 1), ("g", true, 1)]);
        let found = others.disagreement(&ours, &ours).unwrap();
        assert_eq!((found.node.as_str(), found.agree, found.outvoted), ("b", 2, true));
        assert_eq!(found.difference, Difference::Clock { millis: 120_000 });
    }
}
