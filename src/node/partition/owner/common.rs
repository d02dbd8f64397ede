//! What all owners of a node share.

use std::sync::Arc;

use super::answers::Answers;
use crate::access::Emergency;
use crate::partition::replication::Replication;
use tidings_common::clock::Clock;
use tidings_common::config::Replicate;
use tidings_common::telemetry::trace::Traces;
use tidings_swarm::{KeyedHash, PartitionCount, Quota};

pub struct Common {
    /// Places info hashes and peers.
    pub hash: KeyedHash,
    /// The number of partitions of the cluster.
    pub partitions: PartitionCount,
    /// The interval for clients, and the lifetime of peers.
    pub emergency: Arc<Emergency>,
    /// What other regions get of the peers that announce in this one.
    pub replicate: Replicate,
    /// Caps of the node.
    pub quota: Arc<Quota>,
    pub clock: Arc<dyn Clock>,
    /// Sends changes to replicas; `None` for a node that is never part of a cluster.
    pub replication: Option<Arc<Replication>>,
    /// Traces of announces.
    pub traces: Traces,
    /// Counts how announces of clients are answered.
    pub answers: Arc<Answers>,
}
