//! The I/O-free core of a node: partition owners, the router and replication.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use ractor::{ActorRef, SpawnErr};
use tidings_cluster::membership::advertised::Advertised;
use tidings_cluster::{Members, NodeDescriptor, Placement, RoutingTable, StableMembers};
use tidings_common::clock::Clock;
use tidings_config::{MAX_PEERS_PER_SWARM, Settings};
use tidings_protocol::{ExternalAddrs, LocalNetworks};
use tidings_swarm::{KeyedHash, PartitionCount, Quota};
use tidings_telemetry::trace::Traces;
use tidings_tracker::access::Emergency;
use tidings_tracker::outcomes::Outcomes;
use tidings_tracker::partition::{
    AnnounceSink, ManagerMessage, OwnerContext, OwnerIndex, OwnerThread, Owners, Replication, Supervisor,
    SupervisorArguments, SupervisorMessage, snapshot,
};
use tidings_tracker::router::{ClusterRouting, HedgeBudget, Router, RouterMetrics, Routes, SharedRoutes, StaleCache};
use tidings_tracker::workers::WorkerRegistry;

/// Maximum number of remote swarms in the stale cache.
const MAX_STALE_SWARMS: usize = 65_536;

/// Callback for an owner that has restarted with an empty store.
pub type OnOwnerRestart = Arc<dyn Fn(OwnerIndex) + Send + Sync>;

pub struct Core {
    /// State shared by all owners.
    pub common: Arc<OwnerContext>,
    pub router: Router,
    /// `None` on a standalone node.
    pub routes: Option<SharedRoutes>,
    pub workers: WorkerRegistry,
    /// Maximum number of requests in flight to one owner.
    pub in_flight: usize,
    /// Maximum size of all replication queues together, in bytes.
    pub hint_bytes: usize,
}

impl Core {
    /// Creates the core; [`start_owners`](Self::start_owners) must follow. `placement` is the key that maps info hashes
    /// to partitions, and `me` is `None` on a standalone node.
    pub fn new(
        settings: &Settings,
        placement: &[u8; 16],
        me: Option<&NodeDescriptor>,
        clock: Arc<dyn Clock>,
        traces: Traces,
        sink: Option<Arc<dyn AnnounceSink>>,
        workers: WorkerRegistry,
    ) -> Self {
        let hash = KeyedHash::new(placement);
        let partitions = PartitionCount::new(settings.cluster.partitions);
        let routes = me.map(initial_routes);
        let mut limits = settings.limits.clone();
        // Resolves automatic limits for tests and simulations. A real node has already fitted them to its memory.
        limits.fit_into(u64::MAX);
        let local_networks = local_networks(settings);
        let quota = Quota::new(limits.max_swarms, limits.max_peers, MAX_PEERS_PER_SWARM as usize)
            .with_local_networks(local_networks.clone());
        let in_swarm = limits.max_swarm_peers_per_host as usize;
        let seed = hash.hash(b"hosts");
        let quota = quota.with_host_caps(in_swarm, limits.max_peers_per_host, seed);
        let mut outcomes = Outcomes::new(clock.clone(), traces, hash, partitions);
        if let Some(routes) = &routes {
            outcomes = outcomes.with_primaries(routes.clone());
        }
        let common = Arc::new(OwnerContext {
            hash,
            partitions,
            emergency: Arc::new(Emergency::new(settings)),
            bans: Arc::default(),
            replicate: settings.cluster.replicate,
            quota: Arc::new(quota),
            clock: clock.clone(),
            announce_clock: Arc::default(),
            replication: routes.clone().map(|routes| Arc::new(Replication::new(routes, partitions))),
            outcomes: Arc::new(outcomes),
            sink,
        });

        let owners = Arc::new(Owners::new(hash, partitions));
        let routing = me.zip(routes.clone()).map(|(me, routes)| cluster_routing(settings, me, routes, &common));
        let router = Router::new(owners, routing, local_networks, clock, common.outcomes.clone());
        Self {
            common,
            router,
            routes,
            workers,
            in_flight: limits.max_in_flight,
            hint_bytes: limits.max_hint_queue_size,
        }
    }

    /// Starts `owners_per_thread` supervised owners on each of `threads`. `seed` seeds peer selection.
    ///
    /// # Errors
    /// If an actor fails to start.
    pub async fn start_owners(
        &self,
        threads: Vec<OwnerThread>,
        owners_per_thread: usize,
        seed: u64,
        on_restart: OnOwnerRestart,
    ) -> Result<ActorRef<SupervisorMessage>, SpawnErr> {
        let arguments = SupervisorArguments {
            common: self.common.clone(),
            owners: self.router.owners().clone(),
            threads,
            owners_per_thread,
            in_flight: self.in_flight,
            seed,
            refill: on_restart,
        };
        Supervisor::start(arguments).await
    }
}

fn local_networks(Settings { announce, .. }: &Settings) -> LocalNetworks {
    let external = ExternalAddrs { ipv4: announce.external_ipv4, ipv6: announce.external_ipv6 };
    LocalNetworks::new(announce.local_networks.iter().copied()).with_external(external)
}

fn cluster_routing(
    settings: &Settings,
    me: &NodeDescriptor,
    routes: SharedRoutes,
    common: &OwnerContext,
) -> Arc<ClusterRouting> {
    Arc::new(ClusterRouting {
        id: me.id.clone(),
        routes,
        request_timeout: settings.cluster.request_timeout,
        hedges: HedgeBudget::default(),
        announce_clock: common.announce_clock.clone(),
        stale: StaleCache::new(MAX_STALE_SWARMS, common.emergency.clone(), common.bans.clone()),
        emergency: common.emergency.clone(),
        clock: common.clock.clone(),
        traces: common.outcomes.traces().clone(),
        sink: common.sink.clone(),
        metrics: RouterMetrics::default(),
    })
}

/// Initial routes, before any other member is discovered.
fn initial_routes(me: &NodeDescriptor) -> SharedRoutes {
    let member = Advertised::new(me.clone()).member(true);
    let partitions = PartitionCount::new(me.partitions);
    let placement = Placement::compute(&StableMembers::default(), partitions, me.replicas);
    let table = RoutingTable::build(&me.id, &Members(vec![member]), &placement, partitions);
    Arc::new(ArcSwap::from_pointee(Routes::new(table, vec![None])))
}

#[derive(Clone, Default)]
pub(crate) struct OwnerRestarts {
    /// Restores owners from the snapshot.
    pub refill: snapshot::RefillTrigger,
    manager: Arc<OnceLock<ActorRef<ManagerMessage>>>,
}

impl OwnerRestarts {
    /// Reports later restarts to the manager, which starts after the owners.
    pub(crate) fn set_manager(&self, manager: ActorRef<ManagerMessage>) {
        // Called once per node.
        let _ = self.manager.set(manager);
    }

    pub(crate) fn callback(&self) -> OnOwnerRestart {
        let restarts = self.clone();
        Arc::new(move |owner| {
            tracing::debug!(event = "owner_restarted", owner = owner.0, "refilling restarted owner");
            let restore = restarts.refill.request();
            if let Some(manager) = restarts.manager.get() {
                // Fails only while the node is stopping.
                let _ = manager.cast(ManagerMessage::Replaced(owner, restore));
            }
        })
    }
}
