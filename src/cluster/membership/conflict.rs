//! What keeps a node from being part of its cluster.

use std::fmt;
use std::net::SocketAddr;

use crate::gossip::clocks::side;
use crate::membership::member::NodeId;
use tidings_common::config::Replicate;
use tidings_swarm::MAX_SKEW;

/// Why this node and others cannot form one cluster. Shown as one sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Another node has this node's name.
    DuplicateId {
        id: NodeId,
        /// The other node's gossip address.
        other: SocketAddr,
        /// The other node was there before this one.
        newcomer: bool,
    },
    /// Other nodes cannot be in one cluster with this one. Neither side admits the other.
    Disagreement(Disagreement),
    /// Gossip keeps failing.
    Gossip {
        /// How often it was restarted within the last minute.
        restarts: usize,
    },
}

/// What one or more other nodes disagree with this one about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// One of the other nodes.
    pub node: NodeId,
    /// How many nodes agree with it.
    pub agree: usize,
    pub difference: Difference,
    /// The others are the cluster and this node is not.
    pub outvoted: bool,
}

/// Something that must be the same on all nodes and is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// The number of partitions that swarms are divided into.
    Partitions { theirs: u16, ours: u16 },
    /// The number of replicas.
    Replicas { theirs: u8, ours: u8 },
    /// The lifetime of a peer.
    PeerTtl { theirs: u16, ours: u16 },
    /// What other regions learn about the peers of this region.
    Replicate { theirs: Replicate, ours: Replicate },
    /// The key that places info hashes.
    Secret,
    /// The versions of the link protocol.
    Versions { theirs: [u16; 2], ours: [u16; 2] },
    /// How many milliseconds their clock is ahead of this node's; negative if it is behind.
    Clock { millis: i64 },
}

impl Conflict {
    /// Whether this node has to stop although it serves: its name belongs to a node that was there before. A node never
    /// stops because of another one that is not a member, nor because gossip does not work.
    pub fn must_stop(&self) -> bool {
        matches!(self, Self::DuplicateId { newcomer: true, .. })
    }

    /// Whether a node that does not serve clients yet must not begin to. A clock can be set while the node runs.
    pub fn refuses_start(&self) -> bool {
        let outvoted = |it: &Disagreement| it.outvoted && !matches!(it.difference, Difference::Clock { .. });
        self.must_stop() || matches!(self, Self::Disagreement(it) if outvoted(it))
    }

    /// Whether only one other node disagrees.
    pub fn is_with_a_single_node(&self) -> bool {
        matches!(self, Self::Disagreement(Disagreement { agree: 0, .. }))
    }

    /// Whether the two differ at most in their figures, which is not worth another line in the log.
    pub fn is_about_the_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Disagreement(one), Self::Disagreement(two)) => {
                let subject =
                    |it: &Disagreement| (it.node.clone(), it.outvoted, std::mem::discriminant(&it.difference));
                subject(one) == subject(two)
            }
            _ => self == other,
        }
    }

    /// Whether the others are the cluster, so that this node takes no part in it.
    pub fn is_outvoted(&self) -> bool {
        match self {
            Self::DuplicateId { .. } => true,
            Self::Disagreement(it) => it.outvoted,
            Self::Gossip { .. } => false,
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateId { id, other, .. } => {
                write!(f, "another node at {other} is called {id} too: give every node its own node.id")
            }
            Self::Disagreement(it) => write!(f, "{it}"),
            Self::Gossip { restarts } => write!(
                f,
                "gossip has failed {restarts} times within a minute: see the lines above, and check the network of \
                 cluster.gossip"
            ),
        }
    }
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, agree, .. } = self;
        match self.difference {
            Difference::Partitions { theirs, ours } => write!(
                f,
                "node {node} has {theirs} partitions and this node has {ours}: set cluster.partitions to the same number on \
                 all nodes"
            )?,
            Difference::Replicas { theirs, ours } => write!(
                f,
                "node {node} keeps {theirs} replicas per region and this node {ours}: set cluster.replicas_per_region to \
                 the same number on all nodes"
            )?,
            Difference::PeerTtl { theirs, ours } => write!(
                f,
                "on node {node} peers live for {theirs} s and on this node for {ours} s: set announce.peer_ttl to the same \
                 time on all nodes"
            )?,
            Difference::Replicate { theirs, ours } => write!(
                f,
                "node {node} of this region has cluster.replicate = \"{}\" and this node \"{}\": set it to the same on all nodes \
                 of a region",
                theirs.as_str(),
                ours.as_str()
            )?,
            Difference::Secret => write!(
                f,
                "node {node} has another secret than this node: give all nodes the same file (cluster.keys or \
                 cluster.secret_file)"
            )?,
            Difference::Versions { theirs, ours } => write!(
                f,
                "node {node} speaks versions {}-{} of the protocol between nodes and this node {}-{}: run releases of \
                 tidings that go together",
                theirs[0], theirs[1], ours[0], ours[1]
            )?,
            Difference::Clock { millis } => write!(
                f,
                "the clock of node {node} is {:.1} s {} this node's, more than {MAX_SKEW:?}: run an NTP service on all nodes",
                millis.unsigned_abs() as f64 / 1000.0,
                side(millis)
            )?,
        }
        match agree {
            0 => Ok(()),
            1 => write!(f, " (1 more node agrees with {node})"),
            more => write!(f, " ({more} more nodes agree with {node})"),
        }
    }
}
