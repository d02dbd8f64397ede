//! The cluster components of a node: membership, links, RPC services and the partition manager.

mod connectivity;
pub(super) mod discovery;
mod error;
mod identity;
mod keys;
mod membership;
mod roster;
mod seeds;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
pub use error::ClusterError;
pub use identity::{AdvertisedAddrs, Identity};
pub(crate) use keys::Keys;
pub use membership::MemberSource;
use membership::{GossipDiscovery, MembershipHandle, advertise_lists};
use ractor::ActorRef;
use tidings_admin::{ClusterView, Connectivity};
use tidings_api::{ManagerStatus, MemberState};
use tidings_cluster::gossip_transport::clocks::Clocks;
use tidings_cluster::link::net::{Net, SystemNet};
use tidings_cluster::link::{LinkConfig, LinkLimits, Links, Security, Services};
use tidings_cluster::{Conflict, KeyDir, Members, Membership, NodeId, SealedTransport};
use tidings_common::clock::Clock;
use tidings_config::Settings;
use tidings_swarm::PartitionCount;
use tidings_telemetry::trace::names;
use tidings_tracker::access::Access;
use tidings_tracker::metadata::MetadataService;
use tidings_tracker::partition::{
    Gossip, HandoverRound, MANAGER_TICK_INTERVAL, ManagerArguments, ManagerMessage, PartitionManager, SharedStatus,
};
use tidings_tracker::router;
use tidings_tracker::router::SharedRoutes;
use tidings_tracker::tables::Tables;
use tidings_tracker::tables::lifecycle::{Origin, PATIENCE, TableCopy};
use tidings_tracker::workers::Workers;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::core::Core;
use crate::server::features::WebTorrentTracker;

/// Maximum wait at startup for other members, and again for links to the holders of all partitions.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for two rounds of gossip, which tell the other nodes that this one is stopping. A node that misses them takes the
/// stop for a crash. No record depends on this delay.
const GOSSIP_DELAY: Duration = Duration::from_secs(1);

/// Maximum wait of each step after the frontends have stopped, before the allowance for distant links.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval between the ticks of a partition manager that has nothing to reconcile.
const STEADY_TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a node shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It was told to stop, and is expected back. Its partitions stay assigned to it for `cluster.rebalance_delay`.
    Stop,
    /// It was told to leave the cluster, which reassigns its partitions at once.
    Leave,
    /// It has to restart because it cannot reach its cluster, so it waits for no other node.
    Isolated,
}

/// The injectable dependencies of a [`Cluster`].
pub struct ClusterParts {
    pub identity: Identity,
    /// Shared with the [`Core`] and updated by the partition manager.
    pub routes: SharedRoutes,
    /// `None` for a cluster without keys.
    pub keys: Option<Keys>,
    pub security: Security,
    pub net: Arc<dyn Net>,
    pub limits: LinkLimits,
    pub members: MemberSource,
    /// Source of the gossip metrics; `None` if gossip is simulated.
    pub sealed: Option<Arc<SealedTransport>>,
}

impl ClusterParts {
    /// Creates the dependencies of a real node, using system sockets.
    pub fn new(
        settings: &Settings,
        identity: Identity,
        keys: Option<(Keys, KeyDir)>,
        routes: SharedRoutes,
        core: &Core,
    ) -> Self {
        let key_ring = keys.as_ref().map(|(keys, _)| keys.gossip.clone());
        let security =
            keys.as_ref().map_or(Security::Plain, |(_, files)| keys::security(files, core.common.clock.clone()));
        let transport = Arc::new(SealedTransport::new(
            &settings.cluster.name,
            identity.me.id.clone(),
            key_ring,
            core.common.clock.clone(),
        ));
        Self {
            identity,
            routes,
            keys: keys.map(|(keys, _)| keys),
            security,
            net: Arc::new(SystemNet),
            limits: LinkLimits::default(),
            members: MemberSource::Gossip(transport.clone()),
            sealed: Some(transport),
        }
    }
}

/// The running cluster components.
pub struct Cluster {
    membership: Option<Arc<Membership>>,
    conflict: watch::Receiver<Option<Conflict>>,
    /// Clock offsets of other nodes.
    clocks: Arc<Clocks>,
    connectivity: Arc<ArcSwap<Connectivity>>,
    links: Arc<Links>,
    services: Arc<Services>,
    workers: Workers,
    manager: ActorRef<ManagerMessage>,
    manager_exited: CancellationToken,
    keys: Option<Keys>,
    sealed: Option<Arc<SealedTransport>>,
    status: Arc<SharedStatus>,
    routes: SharedRoutes,
    leave_timeout: Duration,
    started: Instant,
    clock: Arc<dyn Clock>,
}

impl Cluster {
    /// Starts links, gossip and the partition manager on the current runtime.
    ///
    /// # Errors
    /// If a socket cannot be bound or the manager fails to start.
    pub async fn start(
        settings: &Settings,
        core: &Core,
        parts: ClusterParts,
        webtorrent: Option<Arc<dyn WebTorrentTracker>>,
    ) -> Result<Self, ClusterError> {
        let ClusterParts { identity, routes, keys, security, net, limits, members, sealed } = parts;
        let clock = &core.common.clock;

        let workers = core.workers.group();
        let router = core.router.clone();
        let services = Arc::new(Services::new(move |node| router.accepts_requests_from(node)));
        router::TrackerService::register(&services, core.router.clone());
        // Before any link exists, because other nodes take a missing service for the setting being off.
        if let Some(webtorrent) = webtorrent {
            webtorrent.register_service(&services);
        }
        let hello = identity.hello(&settings.cluster.name);
        let config = LinkConfig { hello, security, limits };
        let addr = identity.link;
        let links = Links::start(addr, config, net, clock.clone(), services.clone()).await;
        let links = links.map_err(|error| ClusterError::Link { addr, error })?;
        workers.monitor("links", links.panicked());
        tracing::debug!(event = "links_started", %addr, "accepting links from other nodes");

        let clocks = sealed.as_ref().map(|sealed| sealed.clocks().clone()).unwrap_or_default();
        let MembershipHandle { members, gossip, conflict, membership } =
            MembershipHandle::start(settings, &identity, members, clocks.clone(), clock).await?;
        tracing::debug!(event = "membership_started", gossip = %identity.gossip, "membership started");

        if let Some(membership) = &membership {
            membership.set_remembered(seeds::read(settings));
            // The gossip task owns the sender of this channel.
            let mut updates = membership.conflict();
            workers.monitor("gossip", async move { while updates.changed().await.is_ok() {} });
            if let Some(keys) = &keys {
                keys.spawn_workers(&workers, membership, &links, clock);
            }
            if settings.cluster.advertise_host.as_ref().is_some_and(|host| host.parse::<IpAddr>().is_err()) {
                let state = (Arc::new(settings.clone()), membership.clone(), links.clone());
                workers.spawn("advertised-address", state, |(settings, membership, links)| {
                    identity::follow_address(settings, membership, links)
                });
            }
        }

        let status = Arc::<SharedStatus>::default();
        let arguments = manager_arguments(settings, core, &identity, &routes, &links, gossip, &status);
        let (manager, task) = PartitionManager::start(arguments).await?;
        router::ReplicationService::register(&services, core.router.clone(), manager.clone());
        let manager_exited = CancellationToken::new();
        let exit_guard = manager_exited.clone().drop_guard();
        workers.monitor("partition-manager", async move {
            let _exit_guard = exit_guard;
            task.await
        });
        workers.spawn("member-updates", (members, manager.clone()), |(members, manager)| {
            forward_members(members, manager)
        });
        let state = (manager.clone(), status.clone(), clock.clone());
        workers.spawn("manager-tick", state, |(manager, status, clock)| tick(manager, status, clock));
        tracing::debug!(event = "manager_started", "partition manager started");

        let leave_timeout = settings.cluster.leave_timeout;
        let clock = clock.clone();
        let cluster = Self {
            membership,
            connectivity: Arc::default(),
            conflict,
            clocks,
            links,
            services,
            workers,
            manager,
            manager_exited,
            keys,
            sealed,
            status,
            routes,
            leave_timeout,
            started: Instant::now(),
            clock,
        };
        let state = (identity.me, Arc::new(cluster.view()), cluster.manager.clone());
        cluster.workers.spawn("connectivity", state, |(me, view, manager)| connectivity::watch(me, view, manager));
        Ok(cluster)
    }

    /// Waits until another member is discovered and every partition has a reachable holder, so that clients do not get
    /// empty swarms. Each step times out within three seconds. If holders exist but none is reachable, the wait lasts
    /// until 15 s after the start.
    ///
    /// # Errors
    /// If this node conflicts with the cluster and must not serve.
    pub async fn wait_until_joined(&self, settings: &Settings) -> Result<(), ClusterError> {
        // The first node of a cluster finds no other.
        let members = || self.status.now.load().members.len();
        let is_single = |conflict: &Conflict| conflict.involves_single_node();
        let decided = || members() > 1 || self.blocking_conflict().is_some_and(|conflict| !is_single(&conflict));
        let in_time = timeout(discovery::timeout(settings, &*self.clock), poll_until(decided)).await.is_ok();
        // Either the liveness of the nodes seen so far is unknown, or only one conflicts and compatible nodes may yet
        // appear.
        let has_seen_others = || self.membership.as_ref().is_some_and(|membership| membership.status().observed > 0);
        if !in_time && has_seen_others() {
            let _ = timeout(JOIN_TIMEOUT, poll_until(decided)).await;
        }
        // When all nodes start together, some partitions have no holder and this times out.
        let reach_all =
            async || timeout(JOIN_TIMEOUT, poll_until(|| self.routes.load().all_partitions_reachable())).await.is_ok();
        let reached = members() > 1 && reach_all().await;
        if !reached {
            let _ = timeout_at(self.started + PATIENCE, poll_until(|| !is_isolated(&self.status.now.load()))).await;
        }
        tracing::debug!(event = "join_waited", members = members(), reached, "waited to join the cluster");
        match self.blocking_conflict() {
            Some(conflict) => Err(ClusterError::Refused(conflict)),
            None => Ok(()),
        }
    }

    /// Waits until this node has held all its assigned partitions.
    pub(crate) fn loaded(&self) -> impl Future<Output = ()> + use<> {
        let status = self.status.clone();
        poll_until(move || status.has_loaded.load(Relaxed))
    }

    /// Returns the conflict that prevents this node from serving, if any.
    fn blocking_conflict(&self) -> Option<Conflict> {
        self.conflict.borrow().clone().filter(Conflict::refuses_start)
    }

    pub fn manager(&self) -> &ActorRef<ManagerMessage> {
        &self.manager
    }

    /// Returns the registry of RPC handlers.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// Starts replicating the tables.
    pub(crate) fn attach_tables(&self, tables: &Arc<Tables>, access: Arc<Access>, settings: &Settings) -> TableCopy {
        let origin = match settings.cluster.issuer {
            _ if settings.private.enabled => Origin::Private,
            Some(_) => Origin::Joined,
            None => Origin::MayBeFirst,
        };
        let service = MetadataService::start(tables.metadata.clone(), &self.links, &self.workers);
        let me = settings.node.id.as_str().into();
        let copy = TableCopy {
            me,
            origin,
            tables: tables.clone(),
            access,
            service,
            links: self.links.clone(),
            discovery: Arc::new(GossipDiscovery {
                membership: self.view().membership,
                contacted_by: self.started + JOIN_TIMEOUT,
            }),
            started: self.started,
        };
        copy.open();
        self.services.register(copy.service.clone());
        self.workers.spawn("table-loading", copy.clone(), TableCopy::run);
        if let Some(membership) = &self.membership {
            let state = (copy.clone(), membership.clone());
            self.workers.spawn("list-advertising", state, |(copy, membership)| advertise_lists(copy, membership));
        }
        copy
    }

    /// Waits up to three seconds for lists that the node expects, which spares its first clients a retry.
    pub(crate) async fn wait_for_lists(copy: &TableCopy) {
        let _ = timeout(JOIN_TIMEOUT, poll_until(|| !copy.expects_lists())).await;
    }

    /// Waits until a node that stays has the tables, or until `cluster.leave_timeout` has passed since `began`.
    pub(crate) async fn hand_over_tables(&self, copy: &TableCopy, began: Instant) -> bool {
        let is_staying = |id: &NodeId| self.status.proven.load().get(id).is_some_and(|it| !it.stopping && !it.leaving);
        copy.hand_over(is_staying, began + self.leave_timeout).await
    }

    /// Starts keeping track of the members, in the roster and in the data directory.
    pub(crate) fn record_members(&self, tables: &Arc<Tables>, settings: &Settings) {
        let role = roster::Role {
            me: settings.node.id.clone(),
            is_gateway: settings.cluster.weight == 0,
            is_private: settings.private.enabled,
        };
        if let Some((file, membership)) = seeds::file(settings).zip(self.membership.clone()) {
            let state = (file, Arc::new(settings.clone()), membership);
            self.workers
                .spawn("seeds", state, |(file, settings, membership)| seeds::remember(file, settings, membership));
        }
        let state = (tables.roster.clone(), self.manager.clone(), self.clock.clone());
        self.workers
            .spawn("removals", state, |(roster, manager, clock)| roster::forward_removals(roster, manager, clock));
        let state = (self.status.clone(), role, tables.clone(), self.clock.clone());
        self.workers
            .spawn("roster", state, |(status, role, tables, clock)| roster::maintain(status, role, tables, clock));
    }

    /// Waits up to three seconds for the tables to be in sync, if there are other members.
    pub async fn wait_for_tables(&self, tables: &MetadataService) {
        let _ = timeout(JOIN_TIMEOUT, poll_until(|| self.links.all().is_empty() || tables.has_synced())).await;
    }

    /// Waits until the partition manager exits. Routes no longer follow the membership after that.
    pub(crate) async fn manager_failed(&self) {
        self.manager_exited.cancelled().await;
    }

    pub fn view(&self) -> ClusterView {
        ClusterView {
            status: self.status.clone(),
            links: self.links.clone(),
            membership: self.membership.as_ref().map(Arc::downgrade).unwrap_or_default(),
            sealed: self.sealed.clone(),
            certificate_expires: self.keys.as_ref().map(|keys| keys.expires.clone()),
            verifier: self.keys.as_ref().map(|keys| keys.verifier.clone()),
            is_revoked: self.keys.as_ref().map(|keys| keys.is_revoked.clone()).unwrap_or_default(),
            conflict: self.conflict.clone(),
            clocks: self.clocks.clone(),
            connectivity: self.connectivity.clone(),
            clock: self.clock.clone(),
        }
    }

    /// Subscribes to conflicts between this node and the cluster.
    pub fn conflict(&self) -> watch::Receiver<Option<Conflict>> {
        self.conflict.clone()
    }

    /// Returns the cluster keys, if configured.
    pub fn keys(&self) -> Option<&Keys> {
        self.keys.as_ref()
    }

    /// Uses these keys for new links and for all gossip from now on.
    pub(crate) fn install_keys(&self, files: KeyDir) {
        if let Some(keys) = &self.keys {
            keys.install(&files, &self.links, &self.clock);
        }
    }

    /// Ends this node's membership, and waits for other nodes to pull its partitions. It takes at most half of
    /// `cluster.leave_timeout`, and leaves the other half to the handover.
    async fn leave(&self) {
        let (done, left) = oneshot::channel();
        let span = tracing::info_span!(target: names::TARGET, names::span::LEAVE);
        let left = timeout(self.leave_timeout / 2, left).instrument(span);
        if self.manager.cast(ManagerMessage::Leave(done)).is_ok() && left.await.is_err() {
            tracing::info!(
                "other nodes have not pulled all partitions yet, so this node sends them the remaining peers"
            );
        }
    }

    /// Has the other holders take over this node's partitions, and waits up to `cluster.leave_timeout` for them to confirm
    /// all records. Returns the number that they refuse. Meanwhile, the node serves its clients by forwarding.
    pub async fn withdraw(&self, departure: Departure, has_snapshot: bool) -> u64 {
        if departure == Departure::Leave {
            self.leave().await;
        }
        let _ = self.manager.cast(ManagerMessage::Stop);
        if !self.links.all().is_empty() {
            tokio::time::sleep(GOSSIP_DELAY).await;
        }
        let is_revoked = self.keys.as_ref().is_some_and(|keys| keys.is_revoked.load(Relaxed));
        let limit = match departure {
            _ if is_revoked => Duration::ZERO,
            Departure::Isolated => Duration::ZERO,
            Departure::Leave => self.leave_timeout / 2,
            Departure::Stop => self.leave_timeout,
        };
        let returns_with_snapshot = has_snapshot && departure == Departure::Stop;
        self.hand_over(HandoverRound::First { returns_with_snapshot }, limit).await
    }

    /// Hands over what is left after [`Self::withdraw`], and returns the number of records that no node has
    /// confirmed. Call it once the frontends have stopped.
    ///
    /// It first lets forwarded requests finish, and delivers the queued deltas, which saves the replicas a repair.
    pub async fn flush(&self) -> u64 {
        // Owners queue changes for their region at each tick, those for other regions at every fifth.
        const BATCHING_DELAY: Duration = Duration::from_millis(150);
        let is_flushed = || {
            let routes = self.routes.load();
            let staying = routes.table.indexes().filter(|node| !routes.table.node(*node).is_stopping);
            let mut remotes = staying.filter_map(|node| routes.remote(node)).filter(|it| it.link.is_routable());
            remotes.all(|remote| remote.queue.is_empty() && remote.link.status().request.in_flight == 0)
        };
        tokio::time::sleep(BATCHING_DELAY).await;
        let limit = self.links.all().iter().map(|link| link.timeout(FLUSH_TIMEOUT)).max().unwrap_or_default();
        let flushed = timeout(limit, poll_until(is_flushed)).await.is_ok();
        tracing::debug!(event = "changes_flushed", flushed, "finished flushing deltas");
        self.hand_over(HandoverRound::Last, limit).await
    }

    async fn hand_over(&self, round: HandoverRound, limit: Duration) -> u64 {
        let (done, unconfirmed) = oneshot::channel();
        let _ = self.manager.cast(ManagerMessage::HandOverAll(round, limit, done));
        // A manager that has crashed cannot count the records, but has had none confirmed.
        unconfirmed.await.unwrap_or(1)
    }

    pub async fn stop(self) {
        const MANAGER_STOP_TIMEOUT: Duration = Duration::from_secs(1);
        // The workers and the manager hold the other references to the membership.
        self.workers.stop().await;
        let _ = self.manager.stop_and_wait(None, Some(MANAGER_STOP_TIMEOUT)).await;
        self.links.stop().await;
        if let Some(membership) = self.membership.and_then(Arc::into_inner) {
            membership.stop().await;
        }
        tracing::debug!(event = "cluster_stopped", "manager, links and membership stopped");
    }
}

fn manager_arguments(
    settings: &Settings,
    core: &Core,
    identity: &Identity,
    routes: &SharedRoutes,
    links: &Arc<Links>,
    gossip: Arc<dyn Gossip>,
    status: &Arc<SharedStatus>,
) -> ManagerArguments {
    let cluster = &settings.cluster;
    ManagerArguments {
        me: identity.me.id.clone(),
        has_seeds: !cluster.seeds.is_empty() || !seeds::read(settings).is_empty(),
        partitions: PartitionCount::new(cluster.partitions),
        replicas: cluster.replicas_per_region,
        emergency: core.common.emergency.clone(),
        hint_bytes: core.hint_bytes,
        quota: core.common.quota.clone(),
        hedge_delay: cluster.hedge_delay,
        request_timeout: cluster.request_timeout,
        rebalance_delay: cluster.rebalance_delay,
        routes: routes.clone(),
        links: links.clone(),
        owners: core.router.owners().clone(),
        gossip,
        clock: core.common.clock.clone(),
        traces: core.common.outcomes.traces().clone(),
        status: status.clone(),
    }
}

async fn forward_members(mut members: watch::Receiver<Arc<Members>>, manager: ActorRef<ManagerMessage>) {
    loop {
        let _ = manager.cast(ManagerMessage::Members(members.borrow_and_update().clone()));
        if members.changed().await.is_err() {
            // The failure is gossip's and is reported under that name; restarting this worker would not help.
            std::future::pending::<()>().await;
        }
    }
}

async fn tick(manager: ActorRef<ManagerMessage>, status: Arc<SharedStatus>, clock: Arc<dyn Clock>) {
    loop {
        let _ = manager.cast(ManagerMessage::Tick);
        let period = if status.is_steady.load(Relaxed) { STEADY_TICK_INTERVAL } else { MANAGER_TICK_INTERVAL };
        tokio::time::sleep(clock.until_tick(period)).await;
    }
}

/// Whether this node holds no partitions and cannot reach any of the nodes that do.
fn is_isolated(status: &ManagerStatus) -> bool {
    let others = || status.members.iter().filter(|member| member.state.is_alive() && member.held > 0);
    status.held == 0 && others().next().is_some() && others().all(|it| it.state == MemberState::Unreachable)
}

async fn poll_until(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(MANAGER_TICK_INTERVAL / 2).await;
    }
}

#[cfg(test)]
mod tests {
    use MemberState::{Down, Leaving, Unreachable, Up};

    use super::*;

    #[test]
    fn detects_isolation_from_all_holders() {
        let json = r#"{"id": "", "region": "", "state": "up", "replicate": "full", "incarnation": 1,
            "address": "", "demoted": false, "owned": 0, "held": 0, "lag_seconds": null,
            "queued_bytes": 0, "dropped_records": 0, "delivered_records": 0, "delivered_bytes": 0}"#;
        let member: tidings_api::MemberStatus = serde_json::from_str(json).unwrap();
        let status = |own: usize, others: &[(MemberState, usize)]| {
            let other = |(state, held): &_| tidings_api::MemberStatus { state: *state, held: *held, ..member.clone() };
            let mut members: Vec<_> = others.iter().map(other).collect();
            members.push(tidings_api::MemberStatus { held: own, ..member.clone() });
            ManagerStatus { members, held: own, ..ManagerStatus::default() }
        };
        for (own, others, expected) in [
            (0, &[][..], false),
            (0, &[(Unreachable, 8), (Down, 8)], true),
            (1, &[(Unreachable, 8)], false),
            (0, &[(Unreachable, 8), (Up, 8)], false),
            (0, &[(Unreachable, 8), (Up, 0)], true),
            (0, &[(Unreachable, 8), (Leaving, 8)], false),
            // All have just started, or are gone.
            (0, &[(Unreachable, 0), (Down, 8)], false),
        ] {
            assert_eq!(is_isolated(&status(own, others)), expected, "{own} {others:?}");
        }
    }
}
