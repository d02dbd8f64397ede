//! Conflicts that prevent nodes from forming one cluster.

use std::fmt;
use std::net::SocketAddr;

use tidings_common::identity::ClusterId;
use tidings_config::Replicate;
use tidings_swarm::MAX_SKEW;

use crate::gossip::clocks::side;
use crate::membership::member::NodeId;

/// A conflict between this node and others. Displays as one sentence that includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Another live node has this node's id.
    DuplicateId {
        id: NodeId,
        /// The other node's gossip address.
        other: SocketAddr,
        /// This node joined after the other one.
        newcomer: bool,
    },
    /// Settings or clocks are incompatible. Neither side admits the other.
    Disagreement(Disagreement),
    /// Gossip keeps failing.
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
    /// Peer lifetime in seconds.
    PeerTtl { theirs: u16, ours: u16 },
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
        matches!(self, Self::Partitions { .. } | Self::Replicas { .. } | Self::PeerTtl { .. } | Self::Private)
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

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateId { id, other, .. } => {
                write!(f, "another node at {other} also has the id {id}: give each node a unique node.id")
            }
            Self::Disagreement(disagreement) => write!(f, "{disagreement}"),
            Self::Gossip { restarts } => {
                write!(f, "gossip failed {restarts} times within a minute: check the log and cluster.gossip_listen")
            }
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
            Difference::PeerTtl { theirs, ours } => write!(
                f,
                "node {node} has a peer TTL of {theirs} s and this node {ours} s: set announce.peer_ttl to the \
                 same value on all nodes"
            )?,
            Difference::Replicate { theirs, ours } => write!(
                f,
                "node {node} of this region has cluster.replicate = \"{}\" and this node \"{}\": use the same \
                 value on all nodes of a region",
                theirs.as_str(),
                ours.as_str()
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
