//! Where requests and changes for a partition go: the routing table, with a link and a queue for each of its nodes.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::queue::DeltaQueue;
use tidings_cluster::link::Link;
use tidings_cluster::{NodeId, NodeIndex, RoutingTable};
use tidings_common::config::Replicate;
use tidings_protocol::Source;
use tidings_swarm::Partition;

/// The current routes. To be loaded once for a batch.
pub type SharedRoutes = Arc<ArcSwap<Routes>>;

/// The routes of one view of the membership.
pub struct Routes {
    /// Who holds what.
    pub table: RoutingTable,
    /// By node; `None` for this one.
    peers: Vec<Option<Peer>>,
}

/// How to reach another node.
#[derive(Clone)]
pub struct Peer {
    pub link: Arc<Link>,
    /// Changes that it has not acknowledged.
    pub queue: Arc<DeltaQueue>,
}

/// Where a request goes next.
#[derive(Clone, Copy)]
pub enum Route<'a> {
    /// To an owner of this node, which answers as this source.
    Here(Source),
    /// To another node, which answers as this source.
    Node(NodeIndex, &'a Arc<Link>, Source),
    /// Nowhere: no node that holds the partition can be reached.
    NoHolder,
}

impl Routes {
    /// Routes by this table, with the peers in the order of its nodes.
    pub fn new(table: RoutingTable, peers: Vec<Option<Peer>>) -> Self {
        Self { table, peers }
    }

    /// How to reach a node; `None` for this one.
    pub fn peer(&self, node: NodeIndex) -> Option<&Peer> {
        self.peers.get(node.index())?.as_ref()
    }

    /// Whether a holder of each partition can be reached.
    pub fn reach_all(&self) -> bool {
        self.table.partitions().iter().all(|partition| !matches!(self.next(partition, &[]), Route::NoHolder))
    }

    /// For each other region that shares only the number of its peers, the first reachable holder of a partition.
    pub fn counting(&self, partition: Partition) -> Vec<NodeIndex> {
        let mut found: Vec<NodeIndex> = Vec::new();
        for &node in &self.table.candidates(partition)[self.table.in_region(partition).len()..] {
            let it = self.table.node(node);
            let is_new = found.iter().all(|found| self.table.node(*found).region != it.region);
            let is_reachable = || self.peer(node).is_some_and(|peer| peer.link.is_routable());
            if it.replicate == Replicate::Counts && is_new && is_reachable() {
                found.push(node);
            }
        }
        found
    }

    /// The first reachable holder of a partition, without the nodes that were tried.
    pub fn next(&self, partition: Partition, tried: &[NodeId]) -> Route<'_> {
        if self.table.is_alone() {
            return Route::Here(Source::Owner);
        }
        let in_region = self.table.in_region(partition).len();
        let source = |at| match at {
            at if at >= in_region => Source::RemoteRegion,
            0 => Source::Owner,
            _ => Source::Replica,
        };
        let candidates = self.table.candidates(partition).iter().enumerate();
        for (at, &node) in candidates.filter(|(_, node)| !tried.contains(&self.table.node(**node).id)) {
            if node == self.table.me() {
                return Route::Here(source(at));
            }
            if at >= in_region && self.table.is_across_border(node) {
                continue;
            }
            if let Some(peer) = self.peer(node).filter(|peer| peer.link.is_routable()) {
                return Route::Node(node, &peer.link, source(at));
            }
        }
        Route::NoHolder
    }
}
