//! Decides which of several incompatible groups of nodes forms the cluster.
//!
//! All nodes apply the same ranking, so equal views give equal results. Self-reported start times only break ties,
//! because clocks may be wrong.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tidings_common::identity::Label;
use tidings_swarm::MAX_SKEW;

use crate::gossip::clocks::ClockReading;
use crate::membership::advertised::{Advertised, NodeDescriptor};
use crate::membership::conflict::{Difference, Disagreement};
use crate::membership::member::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Voter {
    established: bool,
    /// Self-reported start time; 0 if the node's clock is in dispute.
    incarnation: u64,
}

/// Mutually compatible nodes.
#[derive(Debug, Default)]
pub(crate) struct Group {
    voters: BTreeMap<NodeId, Voter>,
}

impl Group {
    /// Adds a node. Several generations of one node count once.
    pub(crate) fn add(&mut self, state: &Advertised) {
        self.insert(state.me.id.clone(), !state.held.is_empty(), state.me.incarnation);
    }

    fn insert(&mut self, node: NodeId, established: bool, incarnation: u64) {
        let voter = self.voters.entry(node).or_insert(Voter { established, incarnation });
        voter.established |= established;
    }

    /// Whether this group outranks `other`. The criteria are, in order: having more than one node, holding partitions,
    /// size, and earliest start.
    fn beats(&self, other: &Self, by_start: bool) -> bool {
        self.rank(by_start) > other.rank(by_start)
    }

    /// Whether any node in the group holds partitions.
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

/// Incompatible nodes, grouped by their difference from this node.
#[derive(Debug, Default)]
pub(crate) struct IncompatibleGroups {
    by_settings: Vec<(NodeDescriptor, Difference, Group)>,
    by_clock: BTreeMap<NodeId, (i64, bool)>,
}

impl IncompatibleGroups {
    /// Adds a live node with incompatible settings.
    pub(crate) fn add(&mut self, state: &Advertised, difference: Difference) {
        // Nodes with equal cluster-wide settings can still differ in `cluster.replicate`.
        let same = |(me, of, _): &(NodeDescriptor, Difference, Group)| {
            shared_settings(me) == shared_settings(&state.me) && *of == difference
        };
        let at = self.by_settings.iter().position(same).unwrap_or_else(|| {
            self.by_settings.push((state.me.clone(), difference, Group::default()));
            self.by_settings.len() - 1
        });
        self.by_settings[at].2.add(state);
    }

    /// Adds a node with excessive clock skew.
    pub(crate) fn add_clock(&mut self, reading: &ClockReading) {
        self.by_clock.insert(reading.node.clone(), (reading.millis, reading.established));
    }

    /// Returns the most severe disagreement with this node's group, `agreeing`. For `cluster.replicate`, only its
    /// subset in this region, `neighbours`, votes.
    pub(crate) fn disagreement(self, agreeing: &Group, neighbours: &Group) -> Option<Disagreement> {
        let settings = self.by_settings.into_iter().map(|(_, difference, group)| (difference, group));
        let groups = settings.chain(clock_groups(self.by_clock));
        let ranked = groups.filter_map(|(difference, group)| {
            let node = group.voters.keys().next()?.clone();
            let ours = if matches!(difference, Difference::Replicate { .. }) { neighbours } else { agreeing };
            let outvoted = match difference {
                // A region's partitions may all be on a single node.
                Difference::Replicate { .. } if group.is_established() != ours.is_established() => {
                    group.is_established()
                }
                _ => group.beats(ours, !matches!(difference, Difference::Clock { .. })),
            };
            Some(Disagreement { node, agree: group.voters.len() - 1, difference, outvoted })
        });
        ranked.max_by_key(|candidate| (candidate.outvoted, candidate.agree, Reverse(candidate.node.clone())))
    }
}

/// The settings that are compared cluster-wide.
fn shared_settings(me: &NodeDescriptor) -> (u16, u8, u16, u64, Label, [u16; 2]) {
    (me.partitions, me.replicas, me.peer_ttl, me.secret, me.label, me.versions)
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
        for (node, established, incarnation) in nodes {
            group.insert((*node).into(), *established, *incarnation);
        }
        group
    }

    #[test]
    fn ranks_groups_by_precedence() {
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
    fn similar_clocks_form_one_group() {
        let clock =
            |node: &str, seconds: i64| ClockReading { node: node.into(), millis: seconds * 1000, established: true };
        let mut others = IncompatibleGroups::default();
        for (node, seconds) in [("b", 120), ("c", 130), ("d", -90), ("e", 170), ("f", 200)] {
            others.add_clock(&clock(node, seconds));
        }
        let ours = group(&[("a", true, 1), ("g", true, 1)]);
        let found = others.disagreement(&ours, &ours).unwrap();
        assert_eq!((found.node.as_str(), found.agree, found.outvoted), ("b", 2, true));
        assert_eq!(found.difference, Difference::Clock { millis: 120_000 });
    }
}
