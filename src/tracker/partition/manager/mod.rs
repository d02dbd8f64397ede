//! The partition manager, an actor that reconciles held partitions with placement.
//!
//! It tracks membership, builds the routes, pulls assigned partitions, schedules comparisons, hands over the
//! partitions that are not this node's and watches for slow nodes.
//!
//! Invariants:
//! * All state changes run in the actor, so the routes, the inventory and the comparison schedule are consistent after
//!   each message. Only pulls and handovers run in separate tasks, which report back by message.
//! * A tick that changes the held partitions both advertises the change and applies it to the
//!   routes.
//! * A stopping node serves no partitions, and keeps their records for its snapshot.

mod comparisons;
mod handover;
mod inventory;
mod outliers;
mod pull_job;
mod status;
#[cfg(test)]
mod testing;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, SpawnErr};
use tidings_cluster::link::{Health, Link, Links};
use tidings_cluster::membership::Gossip;
use tidings_cluster::membership::events::{self, MemberEvent};
use tidings_cluster::{Members, NodeId, PartitionSet};
use tidings_common::clock::{Clock, Uptime};
use tidings_common::task::BoxFuture;
use tidings_swarm::{Partition, PartitionCount, Quota};
use tidings_telemetry::trace::{SpanExt, Traces, names};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::Span;
use tracing::field::Empty;

use self::comparisons::Comparisons;
pub use self::handover::Remainder;
use self::inventory::Inventory;
use self::outliers::{Detector, Reading};
use self::pull_job::PullJob;
pub use self::status::{ClusterState, KnownMember, Liveness, SharedStatus};
use self::topology::{OwnState, Topology};
use crate::access::Emergency;
use crate::lifecycle::{Company, Handover, SharedLifecycle};
use crate::partition::anti_entropy::pull::{PullError, PullKind, PullReport};
use crate::partition::owner::{OwnerIndex, Owners};
use crate::partition::routes::SharedRoutes;

pub struct ManagerArguments {
    /// The name of this node.
    pub me: NodeId,
    pub partitions: PartitionCount,
    /// Replicas in each region.
    pub replicas: u8,
    /// Source of the current peer TTL.
    pub emergency: Arc<Emergency>,
    /// Maximum bytes of deltas queued for all remote nodes together.
    pub hint_bytes: usize,
    /// The storage limits of this node.
    pub quota: Arc<Quota>,
    /// How much later than usual a reply may be before it is overdue.
    pub hedge_delay: Duration,
    /// `cluster.request_timeout`.
    pub request_timeout: Duration,
    /// Time a node may be down before its partitions are reassigned.
    pub rebalance_delay: Duration,
    /// Shared routes. The manager is their only writer.
    pub routes: SharedRoutes,
    pub links: Arc<Links>,
    pub owners: Arc<Owners>,
    pub gossip: Arc<dyn Gossip>,
    /// A partition without a holder may be new only once the node has found its cluster or given up the search.
    pub lifecycle: SharedLifecycle,
    pub clock: Arc<dyn Clock>,
    /// Tracer for delta batches.
    pub traces: Traces,
    /// Status published at every tick.
    pub status: Arc<SharedStatus>,
}

/// Interval between [`ManagerMessage::Tick`] messages, unless the manager is [steady](SharedStatus::is_steady).
pub const MANAGER_TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Time the membership must be stable before a partition without a holder counts as new.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
/// Time without work after which the manager is steady.
const STEADY_AFTER: Duration = Duration::from_secs(5);
/// Maximum time that a pull waits for a restarted owner to be restored from its snapshot.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(60);

pub enum ManagerMessage {
    /// The membership has changed.
    Members(Arc<Members>),
    /// These are now the nodes that an operator has removed from the cluster.
    Removed(BTreeSet<NodeId>),
    /// It is time for the periodic work.
    Tick,
    /// A pull or a comparison has ended.
    PullFinished(Partition, PullKind, Result<PullReport, PullError>),
    /// The handover of an unassigned partition has ended, successfully or not.
    HandoverFinished(Partition),
    /// Another node has dropped changes that it had queued for this one.
    Compare(NodeId),
    /// An owner has failed and was replaced by an empty one. The token is cancelled once its snapshot is restored.
    Replaced(OwnerIndex, Option<CancellationToken>),
    /// Whether other nodes are unable to connect to this one.
    Unreachable(bool),
    /// Takes this node out of the placement. The sender is notified once the live nodes that replace it hold its partitions.
    Leave(oneshot::Sender<()>),
    /// Undoes [`Self::Leave`].
    Stay,
    /// The process is stopping, so other holders must serve its partitions.
    Stop,
    /// Hands over all records. Unless it is a trial, it must follow [`Self::Stop`].
    HandOverAll(Handover, oneshot::Sender<Remainder>),
}

pub struct PartitionManager;

/// A running manager and its task.
type Started = (ActorRef<ManagerMessage>, JoinHandle<()>);

impl PartitionManager {
    /// Starts the manager on the current runtime.
    ///
    /// # Errors
    /// If the actor fails to start.
    pub fn start(arguments: ManagerArguments) -> BoxFuture<'static, Result<Started, SpawnErr>> {
        Box::pin(Self::spawn(None, Self, arguments))
    }
}

pub struct ManagerState {
    arguments: Arc<ManagerArguments>,
    /// The members as gossip reports them.
    members: Arc<Members>,
    topology: Topology,
    inventory: Inventory,
    comparisons: Comparisons,
    detector: Detector,
    /// For each restarted owner, a token that is cancelled once its snapshot is restored.
    restores: BTreeMap<OwnerIndex, CancellationToken>,
    /// When the membership last changed.
    members_changed: Uptime,
    /// When a tick last found something to reconcile or to watch.
    busy_at: Uptime,
    tenure: Tenure,
    is_stopping: bool,
    /// No deltas can arrive, so the held partitions are neither advertised nor served.
    unreachable: bool,
}

/// Whether this node stays in the placement.
enum Tenure {
    Staying,
    /// The sender waits for this node to be replaced.
    Leaving(oneshot::Sender<()>),
    Replaced,
}

impl Actor for PartitionManager {
    type Msg = ManagerMessage;
    type State = ManagerState;
    type Arguments = ManagerArguments;

    async fn pre_start(
        &self,
        _: ActorRef<ManagerMessage>,
        arguments: ManagerArguments,
    ) -> Result<ManagerState, ActorProcessingErr> {
        let arguments = Arc::new(arguments);
        let now = arguments.clock.uptime();
        Ok(ManagerState {
            members: Arc::default(),
            topology: Topology::new(arguments.clone()),
            inventory: Inventory::new(arguments.partitions),
            comparisons: Comparisons::default(),
            detector: Detector::new(now),
            restores: BTreeMap::new(),
            members_changed: now,
            busy_at: now,
            tenure: Tenure::Staying,
            is_stopping: false,
            unreachable: false,
            arguments,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<ManagerMessage>,
        message: ManagerMessage,
        state: &mut ManagerState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ManagerMessage::Members(members) => {
                state.members_changed = state.now();
                let _span = trace_changes(&state.arguments.me, &state.members, &members).entered();
                state.members = members;
                state.refresh_routes();
            }
            ManagerMessage::Removed(nodes) => state.topology.set_removed(nodes),
            ManagerMessage::Tick => state.tick(&myself).await,
            ManagerMessage::PullFinished(partition, kind, pulled) => state.pull_ended(partition, kind, pulled),
            ManagerMessage::HandoverFinished(partition) => state.inventory.handover_ended(partition, state.now()),
            ManagerMessage::Compare(node) => state.comparisons.changes_dropped(node, state.now()),
            ManagerMessage::Replaced(owner, restore) => state.owner_replaced(owner, restore),
            ManagerMessage::Unreachable(unreachable) => state.set_unreachable(unreachable),
            ManagerMessage::Leave(done) => {
                tracing::info!(event = "leave_started", "leaving the cluster, handing partitions to other nodes");
                state.tenure = Tenure::Leaving(done);
                state.arguments.gossip.set_leaving(true);
            }
            ManagerMessage::Stay => {
                state.tenure = Tenure::Staying;
                state.arguments.gossip.set_leaving(false);
            }
            ManagerMessage::Stop => {
                state.is_stopping = true;
                state.arguments.gossip.set_stopping();
                state.advertise();
            }
            ManagerMessage::HandOverAll(round, done) => {
                let arguments = state.arguments.clone();
                // The caller may be gone.
                tokio::spawn(async move { done.send(handover::hand_over_all(&arguments, round).await) });
            }
        }
        Ok(())
    }
}

/// Records one span for each change of a member, because Jaeger searches only whole values. If there is just one, it is
/// returned as the parent of its effects, such as a takeover.
fn trace_changes(me: &NodeId, before: &Members, after: &Members) -> Span {
    let alive = after.0.iter().filter(|member| member.alive).count();
    let span = |change: &MemberEvent| {
        let span = tracing::info_span!(
            target: names::TARGET,
            names::span::MEMBERSHIP,
            { names::key::MEMBERS } = alive,
            { names::key::CHANGED } = %change.member().id,
            { names::key::CHANGE } = change.into_str(),
            otel.status_code = Empty,
            error.type = Empty,
        );
        if change.is_failure(before) {
            span.fail("node_lost");
        }
        span
    };
    let mut changes = events::diff(before, after);
    // The first list adds this node itself, at every start.
    changes.retain(|change| !matches!(change, MemberEvent::Joined(member) if member.id == *me));
    let spans: Vec<Span> = changes.iter().map(span).collect();
    match spans.as_slice() {
        [only] => only.clone(),
        _ => Span::none(),
    }
}

impl ManagerState {
    fn now(&self) -> Uptime {
        self.arguments.clock.uptime()
    }

    async fn tick(&mut self, myself: &ActorRef<ManagerMessage>) {
        self.detect_outliers();
        self.refresh_routes();
        if !self.is_stopping {
            self.start_pulls(myself);
            self.start_handovers(myself);
            self.start_comparisons(myself);
        }

        self.topology.share_hint_budget();
        self.topology.redirect_hints();
        self.topology.discard_hints_for_left_nodes();
        for remote in self.topology.remotes() {
            remote.queue.tick();
            if remote.queue.take_gap() {
                pull_job::request_comparison(&remote.link);
            }
        }

        if self.inventory.take_has_changed() {
            self.advertise();
        }

        self.complete_leave();
        let ahead_after_handoff = self.inventory.complete_handoff(&self.arguments.routes.load().table);
        if ahead_after_handoff || self.comparisons.take_is_ahead(self.now()) {
            // This node has records that others lack, such as announces that it accepted while it knew of no other node.
            // Only a pull moves records, so the others must be asked for one.
            for remote in self.topology.remotes() {
                pull_job::request_comparison(&remote.link);
            }
        }
        if self.has_work() {
            self.busy_at = self.now();
        }
        self.publish_status();
    }

    /// Whether partitions are missing or await a comparison, or another node is late or unreachable.
    fn has_work(&self) -> bool {
        !self.inventory.is_complete(&self.arguments.routes.load().table)
            || self.comparisons.waiting() > 0
            || self.topology.remotes().any(|remote| {
                let was_behind = remote.link.promptness().was_behind.load(Relaxed);
                remote.link.health() != Health::Prompt || was_behind || remote.queue.is_backlogged()
            })
    }

    /// Sets the hedge delays, and marks the nodes that are persistently late.
    fn detect_outliers(&mut self) {
        let now = self.now();
        let routes = self.arguments.routes.load_full();
        let table = &routes.table;
        let Some(region) = table.own_region() else { return };
        let links = || table.indexes().filter_map(|node| Some((&routes.remote(node)?.link, &table.node(node).region)));
        let readings: Vec<Reading<'_>> = links().map(|(link, region)| Reading::take(link, region)).collect();
        self.detector.observe(&readings, region, self.arguments.gossip.clocks().starved(), now);

        let delays = outliers::hedge_delays(&readings, self.arguments.hedge_delay, self.arguments.request_timeout);
        for ((link, _), delay) in links().zip(delays) {
            if let Some(delay) = delay {
                link.promptness().set_hedge_delay(delay);
            }
            let node = &link.target().id;
            let is_suspected = self.detector.suspects(node, now);
            if is_suspected != link.is_suspected() {
                tracing::debug!(event = "suspicions_changed", %node, is_suspected, "the suspected nodes have changed");
                link.set_suspected(is_suspected);
            }
        }
        self.arguments.status.is_demoted.store(self.detector.is_demoted(now), Relaxed);
    }

    /// Returns the partitions that this node advertises and serves.
    fn served(&self) -> PartitionSet {
        if self.unreachable || self.is_stopping { PartitionSet::default() } else { self.inventory.held().clone() }
    }

    /// Advertises the partitions that this node serves, and applies them to the routes.
    fn advertise(&mut self) {
        self.arguments.gossip.set_held(self.served());
        self.refresh_routes();
    }

    fn is_leaving(&self) -> bool {
        !matches!(self.tenure, Tenure::Staying)
    }

    /// Withdraws or restores the held partitions. Their data stays, in case the other holders fail.
    fn set_unreachable(&mut self, unreachable: bool) {
        self.unreachable = unreachable;
        self.advertise();
        if !unreachable && !self.inventory.held().is_empty() {
            // Other nodes may have taken over partitions without being able to pull them from here.
            let now = self.now();
            for remote in self.topology.remotes() {
                self.comparisons.node_reconnected(remote.link.target().id.clone(), now);
                pull_job::request_comparison(&remote.link);
            }
        }
    }

    /// Rebuilds the routes if their inputs changed, and schedules the resulting comparisons.
    fn refresh_routes(&mut self) {
        let now = self.now();
        let own = OwnState { held: &self.served(), leaving: self.is_leaving(), stopping: self.is_stopping };
        let changes = self.topology.refresh(&self.members, own, now);
        for node in changes.reconnected {
            self.comparisons.node_reconnected(node, now);
        }

        let Some((before, after)) = changes.routes else { return };
        let partitions = self.arguments.partitions;
        let failed_over = comparisons::log_failovers(&before.table, &after.table, partitions);
        self.arguments.status.failovers.fetch_add(failed_over, Relaxed);
        for (partition, node) in comparisons::after_failover(&before.table, &after.table, partitions) {
            self.comparisons.holder_died(partition, node, now);
        }
    }

    /// Serves or pulls the assigned partitions that this node does not hold.
    fn start_pulls(&mut self, myself: &ActorRef<ManagerMessage>) {
        let now = self.now();
        let routes = self.arguments.routes.load_full();
        self.inventory.yield_to_older_holders(&routes.table);
        let held = self.inventory.held().len();
        for (partition, link) in self.inventory.start_pulls(&routes, self.is_settled(now), now) {
            self.spawn_pull(myself, partition, PullKind::Handoff, link);
        }
        if self.inventory.held().len() > held {
            // Nodes that start together each begin to hold what their own disks had.
            for remote in self.topology.remotes() {
                self.comparisons.node_reconnected(remote.link.target().id.clone(), now);
            }
        }
    }

    /// Whether other nodes have had time to advertise what they hold.
    fn is_settled(&self, now: Uptime) -> bool {
        let has_searched = self.arguments.lifecycle.borrow().status().company != Company::Searching;
        has_searched && now >= self.members_changed + SETTLE_DELAY
    }

    fn spawn_pull(&self, myself: &ActorRef<ManagerMessage>, partition: Partition, kind: PullKind, link: Arc<Link>) {
        let myself = myself.clone();
        let arguments = &self.arguments;
        let job = PullJob::new(arguments, partition, kind, link);
        let restore = self.restores.get(&arguments.owners.owner_of(partition, arguments.owners.load().len())).cloned();
        tokio::spawn(async move {
            // The owner is still reading its snapshot. A pull fetches all that it lacks, so it waits for that.
            if let Some(restore) = restore {
                let _ = tokio::time::timeout(RESTORE_TIMEOUT, restore.cancelled()).await;
                // After a timeout, later pulls need not wait again.
                restore.cancel();
            }
            let pulled = job.run().await;
            // The manager stops only at node shutdown.
            let _ = myself.cast(ManagerMessage::PullFinished(partition, kind, pulled));
        });
    }

    fn pull_ended(&mut self, partition: Partition, kind: PullKind, pulled: Result<PullReport, PullError>) {
        let now = self.now();
        if let Ok(pulled) = &pulled {
            self.arguments.status.count_pull(pulled, kind == PullKind::Handoff);
        }
        match kind {
            PullKind::Handoff => self.inventory.pull_ended(partition, pulled.as_ref().ok(), now),
            _ => self.comparisons.finished(partition, pulled.as_ref(), now),
        }
    }

    /// Marks a failed owner's partitions as missing. Replicas serve them until they are pulled again.
    fn owner_replaced(&mut self, owner: OwnerIndex, restore: Option<CancellationToken>) {
        self.restores.extend(restore.map(|restore| (owner, restore)));
        let owners = self.arguments.owners.load().len();
        self.inventory.lose(|partition| self.arguments.owners.owner_of(partition, owners) == owner);
        self.refresh_routes();
    }

    /// Releases the partitions that other nodes have taken over, and hands over the records of unassigned partitions.
    fn start_handovers(&mut self, myself: &ActorRef<ManagerMessage>) {
        let routes = self.arguments.routes.load_full();
        let handovers = self.inventory.start_handovers(&routes, &self.arguments.owners.unconfirmed, self.now());
        if !handovers.is_empty() {
            // These copies are about to be dropped, so no other node may take them for a second copy any more.
            self.refresh_routes();
        }
        for (partition, successors) in handovers {
            let myself = myself.clone();
            let arguments = self.arguments.clone();
            tokio::spawn(async move {
                handover::hand_over_and_drop(&arguments, partition, &successors).await;
                let _ = myself.cast(ManagerMessage::HandoverFinished(partition));
            });
        }
    }

    /// Starts due comparisons. Once cross-region comparisons finish, requests comparisons from the other nodes of this
    /// region to propagate the fetched records.
    fn start_comparisons(&mut self, myself: &ActorRef<ManagerMessage>) {
        if self.arguments.quota.is_full() {
            // A full node discards what it fetches, so every repair would fetch the same records again. Even urgent
            // comparisons therefore wait until there is room.
            return;
        }
        let routes = self.arguments.routes.load_full();
        let records = self.arguments.owners.records();
        for (partition, kind, link) in self.comparisons.start_due(&routes, self.inventory.held(), records, self.now()) {
            self.spawn_pull(myself, partition, kind, link);
        }

        if self.comparisons.take_cross_region_done() {
            let table = &routes.table;
            let in_region = table.indexes().filter(|node| table.is_in_own_region(*node));
            for remote in in_region.filter_map(|node| routes.remote(node)) {
                pull_job::request_comparison(&remote.link);
            }
        }
    }

    /// Completes a pending leave once this node is replaced.
    fn complete_leave(&mut self) {
        if self.is_leaving()
            && self.inventory.is_replaced(&self.arguments.routes.load().table)
            && let Tenure::Leaving(done) = std::mem::replace(&mut self.tenure, Tenure::Replaced)
        {
            // The caller may have timed out.
            let _ = done.send(());
        }
    }

    fn publish_status(&self) {
        let routes = self.arguments.routes.load();
        let summary = self.topology.summary();
        // Before the first list of members, nothing is assigned to this node.
        let is_loaded = !self.members.0.is_empty() && self.inventory.is_complete(&routes.table);
        self.arguments.status.has_loaded.fetch_or(is_loaded, Relaxed);
        let is_steady = self.now() >= self.busy_at.max(self.members_changed) + STEADY_AFTER;
        self.arguments.status.is_steady.store(is_steady, Relaxed);
        self.arguments.status.proven.store(Arc::new(self.topology.proven_members()));
        self.arguments.status.now.store(Arc::new(ClusterState {
            fingerprint: routes.table.fingerprint(),
            members: status::member_statuses(&routes, self.topology.members(), &summary.owned),
            assigned: summary.assigned,
            held: self.inventory.held().len(),
            under_replicated: summary.under_replicated,
            transfers: self.inventory.transfers(self.now()),
            dropping: self.inventory.dropping(&routes.table, &self.arguments.owners.unconfirmed),
            pending_comparisons: self.comparisons.waiting(),
            leaving: self.is_leaving(),
        }));
    }
}
