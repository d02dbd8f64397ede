//! Conflicts between incompatible nodes, and the rule that decides which group of them forms the cluster.
//!
//! All nodes apply the same ranking, so equal views give equal results. Self-reported start times only break ties,
//! because clocks may be wrong.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use tidings_common::identity::{ClusterId, Label};
use tidings_config::Replicate;
use tidings_swarm::MAX_SKEW;

use crate::gossip_transport::clocks::{ClockReading, side};
use crate::membership::advertised::{Advertised, NodeDescriptor};
use crate::membership::member::NodeId;

/// A conflict between this node and others. Displays as one sentence that includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Another live node has this node's id.
    #[error("another node at {other} also has the id {id}: give each node a unique node.id")]
    DuplicateId {
        id: NodeId,
        /// The other node's gossip address.
        other: SocketAddr,
        /// This node joined after the other one.
        newcomer: bool,
    },
    /// Settings or clocks are incompatible. Neither side admits the other.
    #[error("{0}")]
    Disagreement(Disagreement),
    /// Gossip keeps failing.
    #[error("gossip failed {restarts} times within a minute: check the log and cluster.gossip_listen")]
    Gossip {
        /// Restarts within the last minute.
        restarts: usize,
    },
}

/// An incompatibility between this node and a group of other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// A representative of the other group.
    pub node: NodeId,
    /// Size of the other group, excluding `node`.
    pub agree: usize,
    pub difference: Difference,
    /// The other group takes precedence, so this node is excluded from the cluster.
    pub outvoted: bool,
}

/// A property that must match between nodes but differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Number of partitions.
    Partitions { theirs: u16, ours: u16 },
    /// Replicas per region.
    Replicas { theirs: u8, ours: u8 },
    /// Data that this region shares with other regions.
    Replicate { theirs: Replicate, ours: Replicate },
    /// The placement key.
    Secret,
    /// One node is in private mode.
    Private,
    /// The cluster whose data the node has.
    Identity { theirs: ClusterId, ours: ClusterId },
    /// Disjoint ranges of RPC protocol versions.
    Versions { theirs: [u16; 2], ours: [u16; 2] },
    /// Clock offset in milliseconds; positive if the other node is ahead.
    Clock { millis: i64 },
}

impl Difference {
    /// Whether this is a setting that a rolling restart cannot change, because the other nodes refuse the first.
    const fn needs_full_stop(self) -> bool {
        matches!(self, Self::Partitions { .. } | Self::Replicas { .. } | Self::Private)
    }
}

impl Conflict {
    /// Whether this node must stop even if it is serving, which is the case only if an older node has its id.
    /// Non-members and gossip failures never stop a node.
    pub fn must_stop(&self) -> bool {
        matches!(self, Self::DuplicateId { newcomer: true, .. })
    }

    /// Whether startup must fail. Clock skew does not qualify, because it can be corrected at run time.
    pub fn refuses_start(&self) -> bool {
        let outvoted = |vote: &Disagreement| vote.outvoted && !matches!(vote.difference, Difference::Clock { .. });
        self.must_stop() || matches!(self, Self::Disagreement(vote) if outvoted(vote))
    }

    /// Whether only one other node disagrees.
    pub fn involves_single_node(&self) -> bool {
        matches!(self, Self::Disagreement(Disagreement { agree: 0, .. }))
    }

    /// Whether two conflicts differ at most in their numbers. Used to deduplicate log lines.
    pub(crate) fn has_same_cause(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Disagreement(one), Self::Disagreement(two)) => {
                let subject = |disagreement: &Disagreement| {
                    (disagreement.node.clone(), disagreement.outvoted, std::mem::discriminant(&disagreement.difference))
                };
                subject(one) == subject(two)
            }
            _ => self == other,
        }
    }

    /// Whether this node is excluded from the cluster.
    pub fn is_outvoted(&self) -> bool {
        match self {
            Self::DuplicateId { .. } => true,
            Self::Disagreement(disagreement) => disagreement.outvoted,
            Self::Gossip { .. } => false,
        }
    }
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, agree, .. } = self;
        match self.difference {
            Difference::Partitions { theirs, ours } => write!(
                f,
                "node {node} has {theirs} partitions and this node has {ours}: set cluster.partitions to the same \
                 number on all nodes"
            )?,
            Difference::Replicas { theirs, ours } => write!(
                f,
                "node {node} keeps {theirs} replicas per region and this node {ours}: set cluster.replicas_per_region \
                 to the same number on all nodes"
            )?,
            Difference::Replicate { theirs, ours } => write!(
                f,
                "node {node} of this region has cluster.replicate = \"{}\" and this node \"{}\": use the same \
                 value on all nodes of a region",
                theirs.into_str(),
                ours.into_str()
            )?,
            Difference::Secret => write!(
                f,
                "node {node} has a different cluster secret: give all nodes the same file (cluster.keys_dir or \
                 cluster.secret_file)"
            )?,
            Difference::Private => write!(
                f,
                "only one of node {node} and this node is in private mode: set private.enabled to the same value on \
                 all nodes"
            )?,
            Difference::Identity { theirs, ours } => write!(
                f,
                "node {node} has the data of cluster {theirs} and this node of cluster {ours}: move away the data directory \
                 that does not belong here, or merge a backup of it with `tidings cluster restore --force`"
            )?,
            Difference::Versions { theirs, ours } => write!(
                f,
                "node {node} supports RPC protocol versions {}-{} and this node {}-{}: upgrade the older node",
                theirs[0], theirs[1], ours[0], ours[1]
            )?,
            Difference::Clock { millis } => write!(
                f,
                "the clock of node {node} is {:.1} s {} this node's, more than {MAX_SKEW:?}: run an NTP service \
                 on all nodes",
                millis.unsigned_abs() as f64 / 1000.0,
                side(millis)
            )?,
        }
        if self.difference.needs_full_stop() {
            f.write_str("; to change it, stop all nodes first")?;
        }
        match agree {
            0 => Ok(()),
            1 => write!(f, " (1 more node agrees with {node})"),
            more => write!(f, " ({more} more nodes agree with {node})"),
        }
    }
}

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
fn shared_settings(me: &NodeDescriptor) -> (u16, u8, u64, Label, [u16; 2]) {
    (me.partitions, me.replicas, me.secret, me.label, me.versions)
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
