//! What a partition manager needs from the rest of the node.

use std::sync::Arc;
use std::time::Duration;

use super::status::SharedStatus;
use crate::access::Emergency;
use crate::partition::owner::Owners;
use crate::partition::replication::SharedRoutes;
use tidings_cluster::gossip::clocks::Clocks;
use tidings_cluster::link::Links;
use tidings_cluster::{NodeId, PartitionSet};
use tidings_common::clock::Clock;
use tidings_common::telemetry::trace::Traces;
use tidings_swarm::PartitionCount;

/// How the manager advertises this node's state to the cluster, and what it needs to know besides the members.
pub trait Gossip: Send + Sync + 'static {
    /// Advertises which partitions this node holds.
    fn set_held(&self, held: PartitionSet);
    /// Advertises that this node is leaving.
    fn set_leaving(&self);
    /// The clocks of the other nodes.
    fn clocks(&self) -> &Clocks;
}

pub struct ManagerArguments {
    /// The name of this node.
    pub me: NodeId,
    /// Whether this node was configured with seeds, so that other nodes may hold its partitions already.
    pub has_seeds: bool,
    pub partitions: PartitionCount,
    /// Replicas in each region.
    pub replicas: u8,
    /// The lifetime of peers.
    pub emergency: Arc<Emergency>,
    /// Bytes of changes that may wait for one other node.
    pub hint_bytes: usize,
    /// How long a replica may take to acknowledge while a client waits. Less than the caller's own deadline.
    pub ack_deadline: Duration,
    /// How long a node may be away before its partitions are assigned to others.
    pub stable_after: Duration,
    /// The routes, which the manager alone replaces.
    pub routes: SharedRoutes,
    pub links: Arc<Links>,
    pub owners: Arc<Owners>,
    pub gossip: Arc<dyn Gossip>,
    pub clock: Arc<dyn Clock>,
    /// Traces of batches of changes.
    pub traces: Traces,
    /// Where the manager publishes its status.
    pub status: Arc<SharedStatus>,
}
