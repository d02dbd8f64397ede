//! The routing table, combined with a link and a delta queue for each remote node.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tidings_cluster::link::{Health, Link};
use tidings_cluster::{NodeId, NodeIndex, RoutingTable};
use tidings_config::Replicate;
use tidings_protocol::Source;
use tidings_swarm::Partition;
use tidings_telemetry::trace::names::key;
use tidings_telemetry::trace::{Bypass, RequestTrace};

use crate::outcomes::Primaries;
use crate::partition::DeltaQueue;

/// The current routes. Load once per batch.
pub type SharedRoutes = Arc<ArcSwap<Routes>>;

/// The routes of one view of the membership.
pub struct Routes {
    /// Holders and assigned nodes of each partition.
    pub table: RoutingTable,
    /// Whether this node is the primary of every partition that has one.
    pub(crate) serves_all: bool,
    /// Indexed by [`NodeIndex`]; `None` for the local node.
    remotes: Vec<Option<RemoteHandle>>,
}

/// The link and delta queue of a remote node.
#[derive(Clone)]
pub struct RemoteHandle {
    pub link: Arc<Link>,
    /// Deltas that the node has not acknowledged.
    pub queue: Arc<DeltaQueue>,
}

/// The next hop of a request.
#[derive(Clone, Copy)]
pub enum Route<'a> {
    /// A local owner, serving in the given role.
    Here(Source),
    /// A remote node, serving in the given role.
    Node(NodeIndex, &'a Arc<Link>, Source),
    /// No holder of the partition is reachable.
    NoHolder,
}

impl Routes {
    /// Creates routes. `remotes` must be in the order of the table's nodes.
    pub fn new(table: RoutingTable, remotes: Vec<Option<RemoteHandle>>) -> Self {
        let is_own = |partition| table.candidates(partition).first().is_none_or(|primary| *primary == table.me());
        let serves_all = table.is_alone() || table.partitions().iter().all(is_own);
        Self { table, serves_all, remotes }
    }

    /// Returns a node's link and queue; `None` for the local node.
    pub fn remote(&self, node: NodeIndex) -> Option<&RemoteHandle> {
        self.remotes.get(node.index())?.as_ref()
    }

    /// Returns whether deltas for `node` are backlogged.
    pub(crate) fn is_backlogged(&self, node: &NodeId) -> bool {
        self.table.index_of(node).and_then(|node| self.remote(node)).is_some_and(|remote| remote.queue.is_backlogged())
    }

    /// Returns the size of the unacknowledged deltas for all nodes.
    pub fn queued_bytes(&self) -> usize {
        self.remotes.iter().flatten().map(|remote| remote.queue.status().bytes).sum()
    }

    /// Returns whether every partition has a reachable holder.
    pub fn all_partitions_reachable(&self) -> bool {
        self.table.partitions().iter().all(|partition| !matches!(self.next(partition, &[]), Route::NoHolder))
    }

    /// Returns what a request can expect from a node.
    pub(crate) fn health(&self, node: NodeIndex) -> Health {
        self.remote(node).map_or(Health::Unreachable, |remote| remote.link.health())
    }

    /// Returns the healthiest holder of a partition in each other region that shares only peer counts. Their counts
    /// only add to a scrape, so it does not wait for a suspected node.
    pub(crate) fn count_only_holders(&self, partition: Partition) -> Vec<NodeIndex> {
        let remote = &self.table.candidates(partition)[self.table.in_region(partition).len()..];
        remote
            .chunk_by(|a, b| self.table.node(*a).region == self.table.node(*b).region)
            .filter_map(|region| region.iter().copied().min_by_key(|node| self.health(*node)))
            .filter(|node| self.table.node(*node).replicate == Replicate::Counts)
            .filter(|node| self.health(*node) < Health::Suspected)
            .collect()
    }

    /// Returns the holder of a partition to ask after those in `tried`: the first of the healthiest in this region or,
    /// if none of them is reachable, in the other regions.
    pub fn next(&self, partition: Partition, tried: &[NodeId]) -> Route<'_> {
        if self.table.is_alone() {
            // Until it holds the partition, it may yet find a node that does.
            return Route::Here(if self.table.is_held_here(partition) { Source::Primary } else { Source::Stale });
        }
        let in_region = self.table.in_region(partition).len();
        let mut best = Route::NoHolder;
        let mut best_health = Health::Unreachable;
        for (at, &node) in self.table.candidates(partition).iter().enumerate() {
            if best_health == Health::Prompt || at == in_region && best_health != Health::Unreachable {
                break;
            }
            let source = match at {
                at if at >= in_region => Source::RemoteRegion,
                0 => Source::Primary,
                _ => Source::Replica,
            };
            let is_confined = at >= in_region && self.table.crosses_residency_boundary(node);
            if is_confined || tried.contains(&self.table.node(node).id) {
                continue;
            }
            if node == self.table.me() {
                return Route::Here(source);
            }
            let health = self.health(node);
            if health < best_health
                && let Some(remote) = self.remote(node)
            {
                best = Route::Node(node, &remote.link, source);
                best_health = health;
            }
        }
        best
    }
}

impl Primaries for ArcSwap<Routes> {
    fn record_primary(&self, partition: Partition, trace: &mut RequestTrace) {
        let routes = self.load();
        let table = &routes.table;
        let Some(&primary) = table.candidates(partition).first() else { return };
        trace.root().set(key::PRIMARY, table.node(primary).id.to_string());
        if let Some(&placed) = table.assigned(partition).first()
            && placed != primary
        {
            let reason = if table.node(placed).alive { "not_serving" } else { "down" };
            trace.root().set(key::FAILOVER_FROM, table.node(placed).id.to_string());
            trace.root().set(key::FAILOVER_REASON, reason);
        }
        trace.bypass = match routes.health(primary) {
            _ if primary == table.me() => None,
            Health::Prompt => None,
            Health::Behind => Some(Bypass::Behind),
            Health::Suspected => Some(Bypass::Suspected),
            Health::Unreachable => Some(Bypass::Unreachable),
        };
    }
}
