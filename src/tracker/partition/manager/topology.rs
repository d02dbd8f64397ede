//! Derives placement, links, delta queues and routes from the membership.
//!
//! Invariants:
//! * Each remote member has one link and one queue per incarnation, except between gateway nodes. Queued deltas move
//!   to the next incarnation's queue.
//! * While a node's link leads to an earlier incarnation than gossip reports, its member state is frozen. Anyone with
//!   the gossip key can forge a restart, and so does a copy of a node. A real restart ends the earlier link.
//! * Routes are built from [`Topology::members`]: the gossip view, except that this node is listed with its actual
//!   holdings, and that a node with a working link is alive even if gossip has removed it. A gossip
//!   failure alone must not stop announces. Placement includes a node only after it has authenticated over its link.
//! * Routes are replaced only when members, placement or links change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_cluster::link::RemoteNode;
use tidings_cluster::{
    Member, Members, NodeId, NodeIndex, PartitionSet, Placement, RoutingTable, StableMembers, StableMembership,
};
use tidings_common::clock::Uptime;
use tidings_swarm::PartitionCount;
use tidings_telemetry::trace::names;

use super::ManagerArguments;
use crate::partition::replication::DeltaQueue;
use crate::partition::routes::{RemoteHandle, Routes};

/// Shorter link outages need no repair, because all deltas are still queued.
const MIN_OUTAGE: Duration = Duration::from_secs(1);

pub(crate) struct Topology {
    arguments: Arc<ManagerArguments>,
    stability: StableMembership,
    stable_members: StableMembers,
    placement: Placement,
    /// Members from which the current routes were built.
    members: Members,
    /// Link and delta queue of each remote node.
    remotes: BTreeMap<NodeId, RemoteHandle>,
    /// Latest gossip state of each incarnation authenticated over a link.
    proven: BTreeMap<NodeId, Member>,
    /// Uptime at which each unreachable node was lost; zero if it was never reachable.
    unreachable_since: BTreeMap<NodeId, Uptime>,
    /// The nodes that an operator has removed. They count as having left, unless they are running.
    removed: BTreeSet<NodeId>,
    summary: PartitionSummary,
}

/// Local state, which may be newer than the gossip view.
#[derive(Clone, Copy)]
pub(crate) struct OwnState<'a> {
    pub held: &'a PartitionSet,
    pub leaving: bool,
    pub stopping: bool,
}

/// Result of [`Topology::refresh`].
#[derive(Default)]
pub(crate) struct TopologyChanges {
    /// Nodes that reconnected after an outage.
    pub reconnected: Vec<NodeId>,
    /// The routes before and after, if they were replaced.
    pub routes: Option<(Arc<Routes>, Arc<Routes>)>,
}

/// Statistics derived from the routing table.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionSummary {
    /// Partitions that each node owns in its region, in routing table order.
    pub owned: Vec<usize>,
    /// Partitions that placement assigns to this node.
    pub assigned: usize,
    /// Partitions of which this region has fewer copies than it should.
    pub under_replicated: usize,
}

impl PartitionSummary {
    fn new(table: &RoutingTable, partitions: PartitionCount, replicas: u8) -> Self {
        let holds = |node: &NodeIndex| table.node(*node).alive && !table.node(*node).is_gateway;
        let in_region = table.indexes().filter(|node| holds(node) && table.is_in_own_region(*node)).count();
        let copies = in_region.min(replicas.into());
        let mut summary = Self { owned: vec![0; table.nodes().len()], ..Self::default() };
        for partition in partitions.iter() {
            let mut region = None;
            // Candidates of one region are adjacent, its primary first.
            for &node in table.candidates(partition) {
                let of = &table.node(node).region;
                if region != Some(of) {
                    region = Some(of);
                    summary.owned[node.index()] += 1;
                }
            }
            summary.assigned += usize::from(table.is_assigned_here(partition));
            summary.under_replicated += usize::from(table.in_region(partition).len() < copies);
        }
        summary
    }
}

impl Topology {
    pub(crate) fn new(arguments: Arc<ManagerArguments>) -> Self {
        let stable_members = StableMembers::default();
        Self {
            stability: StableMembership::new(arguments.rebalance_delay),
            placement: Placement::compute(&stable_members, arguments.partitions, arguments.replicas),
            stable_members,
            members: Members::default(),
            remotes: BTreeMap::new(),
            proven: BTreeMap::new(),
            unreachable_since: BTreeMap::new(),
            removed: BTreeSet::new(),
            summary: PartitionSummary::default(),
            arguments,
        }
    }

    /// Replaces the removed nodes, which takes effect at the next refresh.
    pub(crate) fn set_removed(&mut self, nodes: BTreeSet<NodeId>) {
        self.removed = nodes;
    }

    pub(crate) fn remotes(&self) -> impl Iterator<Item = &RemoteHandle> {
        self.remotes.values()
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Returns this node and the members authenticated over a link.
    pub(crate) fn proven_members(&self) -> Members {
        let as_proven = |member: &Member| {
            if member.id == self.arguments.me {
                return Some(member.clone());
            }
            let proven = self.proven.get(&member.id)?;
            let remote = self.remotes.get(&member.id)?;
            let leaving = proven.leaving || remote.link.is_revoked();
            Some(Member { alive: member.alive, leaving, ..proven.clone() })
        };
        Members(self.members.0.iter().filter_map(as_proven).collect())
    }

    pub(crate) fn summary(&self) -> &PartitionSummary {
        &self.summary
    }

    /// Applies the gossip view and link states, and replaces the routes if needed.
    pub(crate) fn refresh(&mut self, gossip: &Members, own: OwnState<'_>, now: Uptime) -> TopologyChanges {
        let mut members = self.with_linked_members(gossip, now);
        // Gateway nodes may be numerous and hold no data, so they do not connect to each other.
        let is_gateway = members.get(&self.arguments.me).is_some_and(|me| me.weight == 0);
        let others = members.0.iter().filter(|member| member.id != self.arguments.me);
        let targets: Vec<_> = others
            .filter(|member| !is_gateway || self.proven.get(&member.id).unwrap_or(member).weight > 0)
            .map(target)
            .collect();
        self.arguments.links.set_remote_nodes(&targets);
        self.keep_proven(&mut members);
        let remotes_changed = self.update_remotes(&targets);
        self.expect_stops(&members);
        let mut reconnected = self.update_reachability(now);
        // A newly started node holds no partitions, so it cannot have diverged.
        reconnected.retain(|id| !own.held.is_empty() && members.get(id).is_some_and(|member| !member.held.is_empty()));

        let members = self.effective_members(members, own);
        let placement_changed = self.update_placement(&members, now);

        let mut changes = TopologyChanges { reconnected, routes: None };
        if remotes_changed || placement_changed || members != self.members {
            self.members = members;
            changes.routes = Some(self.replace_routes());
        }
        changes
    }

    /// Returns the gossip members, plus nodes with a recently working link that gossip removed after a long silence.
    ///
    /// Rejected members are not retained. Only certificate and clock need checking, since a running node's cluster
    /// settings never change.
    fn with_linked_members(&self, gossip: &Members, now: Uptime) -> Members {
        let ManagerArguments { gossip: source, rebalance_delay, .. } = &*self.arguments;
        let is_kept = |member: &&Member| {
            let unreachable = self.unreachable_since.get(&member.id);
            let works = unreachable.is_none_or(|since| now.duration_since(*since) < *rebalance_delay);
            let is_revoked = self.remotes.get(&member.id).is_none_or(|remote| remote.link.is_revoked());
            works
                && !is_revoked
                && !source
                    .clocks()
                    .readings(now)
                    .iter()
                    .any(|reading| reading.node == member.id && reading.exceeds_max_skew())
        };
        let forgotten = self.members.0.iter().filter(|member| gossip.get(&member.id).is_none()).filter(is_kept);
        let mut members = gossip.clone();
        members.0.extend(forgotten.map(|member| Member { alive: false, ..member.clone() }));
        members.0.sort_by(|a, b| a.id.cmp(&b.id));
        members
    }

    /// Restores the authenticated state of members whose gossiped incarnation differs from their link's.
    fn keep_proven(&mut self, members: &mut Members) {
        let links = &self.arguments.links;
        self.proven.retain(|id, _| links.link(id).is_some());
        for member in &mut members.0 {
            let Some(link) = links.link(&member.id) else { continue };
            if *link.target() != target(member) {
                if let Some(proven) = self.proven.get(&member.id) {
                    member.clone_from(proven);
                }
            } else if link.is_proven() {
                self.proven.insert(member.id.clone(), member.clone());
            }
        }
    }

    /// Ensures that each target has a link and a queue. Returns whether anything changed.
    fn update_remotes(&mut self, targets: &[RemoteNode]) -> bool {
        let count = self.remotes.len();
        for (_, gone) in self.remotes.extract_if(.., |id, _| targets.iter().all(|target| target.id != *id)) {
            self.arguments.status.discarded_records.fetch_add(gone.queue.clear(), Relaxed);
        }
        let mut changed = self.remotes.len() != count;

        for target in targets {
            let Some(link) = self.arguments.links.link(&target.id) else { continue };
            if self.remotes.get(&target.id).is_some_and(|remote| Arc::ptr_eq(&remote.link, &link)) {
                continue;
            }
            let ManagerArguments { hint_bytes, clock, traces, .. } = &*self.arguments;
            let queue = DeltaQueue::new(link.clone(), *hint_bytes, clock.clone(), traces.clone());
            let remote = RemoteHandle { link, queue: queue.clone() };
            if let Some(before) = self.remotes.insert(target.id.clone(), remote) {
                before.queue.move_to(&queue);
            }
            // Both nodes may have accepted announces before they first connected.
            self.unreachable_since.entry(target.id.clone()).or_default();
            changed = true;
        }
        changed
    }

    /// Tells the links to stopping nodes that their end will be no failure.
    fn expect_stops(&self, members: &Members) {
        for member in members.0.iter().filter(|member| member.stopping) {
            if let Some(remote) = self.remotes.get(&member.id) {
                remote.link.expect_close();
            }
        }
    }

    /// Tracks unreachable nodes, and returns the nodes that reconnected after an outage.
    fn update_reachability(&mut self, now: Uptime) -> Vec<NodeId> {
        let mut reconnected = Vec::new();
        for (id, remote) in &self.remotes {
            if !remote.link.is_routable() {
                if !self.unreachable_since.contains_key(id) {
                    tracing::debug!(event = "node_unreachable", node = %id, "node is unreachable");
                    self.unreachable_since.insert(id.clone(), now);
                }
            } else if let Some(since) = self.unreachable_since.remove(id)
                && now.duration_since(since) >= MIN_OUTAGE
            {
                tracing::debug!(event = "node_reconnected", node = %id, "node is reachable");
                reconnected.push(id.clone());
            }
        }
        reconnected
    }

    /// The members that the routes are built from.
    fn effective_members(&self, mut members: Members, own: OwnState<'_>) -> Members {
        for member in &mut members.0 {
            if member.id == self.arguments.me {
                member.held.clone_from(own.held);
                member.leaving = own.leaving;
                member.stopping |= own.stopping;
            } else {
                let link = self.remotes.get(&member.id).map(|remote| &remote.link);
                // Gossip takes seconds to notice that a stopping node has exited.
                member.alive = member.alive && !member.stopping || link.is_some_and(|link| link.is_routable());
                let is_removed = !member.alive && self.removed.contains(&member.id);
                if is_removed || link.is_some_and(|link| link.is_revoked()) {
                    member.alive = false;
                    member.leaving = true;
                    // Nothing more will come from it, so no record is awaited.
                    member.stopping = true;
                }
            }
        }
        members
    }

    /// Recomputes the placement if the stable membership changed, and returns whether it did.
    fn update_placement(&mut self, members: &Members, now: Uptime) -> bool {
        // Anyone with the gossip key can forge members; only a link authenticates a node.
        let mut members = members.clone();
        for member in members.0.iter_mut().filter(|member| member.id != self.arguments.me) {
            member.alive &= self.remotes.get(&member.id).is_some_and(|remote| remote.link.is_proven());
        }
        let stable_members = self.stability.update(now, &members);
        if stable_members == self.stable_members {
            return false;
        }
        self.placement = Placement::compute(&stable_members, self.arguments.partitions, self.arguments.replicas);
        self.stable_members = stable_members;

        let alive = members.0.iter().filter(|member| member.alive).count();
        let fingerprint = format!("{:016x}", self.placement.fingerprint());
        tracing::info!(event = "placement_changed", members = alive, fingerprint, "placement has changed");
        tracing::info_span!(
            target: names::TARGET,
            names::span::PLACEMENT,
            { names::key::MEMBERS } = alive,
            { names::key::FINGERPRINT } = fingerprint,
        );
        true
    }

    /// Publishes new routes. Returns the old and the new ones.
    fn replace_routes(&mut self) -> (Arc<Routes>, Arc<Routes>) {
        let ManagerArguments { me, partitions, replicas, routes, .. } = &*self.arguments;
        let table = RoutingTable::build(me, &self.members, &self.placement, *partitions);
        let remotes = table.nodes().iter().map(|node| Some(self.remotes.get(&node.id)?.clone())).collect();
        self.summary = PartitionSummary::new(&table, *partitions, *replicas);

        let after = Arc::new(Routes::new(table, remotes));
        let before = routes.swap(after.clone());
        tracing::debug!(event = "routes_replaced", nodes = after.table.nodes().len(), "routes have changed");
        (before, after)
    }

    /// Discards the hints for nodes that have left. The nodes that replace them have pulled those records.
    pub(crate) fn discard_hints_for_left_nodes(&self) {
        let left = self.members.0.iter().filter(|member| member.leaving && !member.alive);
        for remote in left.filter_map(|member| self.remotes.get(&member.id)) {
            self.arguments.status.discarded_records.fetch_add(remote.queue.clear(), Relaxed);
        }
    }

    /// Limits each queue to what the others leave of the budget, but at least to an equal share of it.
    pub(crate) fn share_hint_budget(&self) {
        let budget = self.arguments.hint_bytes;
        let sizes: Vec<usize> = self.remotes().map(|remote| remote.queue.status().bytes).collect();
        let total: usize = sizes.iter().sum();
        for (remote, size) in self.remotes().zip(&sizes) {
            remote.queue.set_limit(budget.saturating_sub(total - size).max(budget / sizes.len()));
        }
    }

    /// Redirects hints for an unreachable or stopping node in another region to another node there, so that the region
    /// keeps receiving deltas.
    pub(crate) fn redirect_hints(&self) {
        let routes = self.arguments.routes.load();
        let table = &routes.table;
        if table.own_region().is_none() {
            return;
        }
        let takes_deltas = |node: &NodeIndex| {
            !table.node(*node).is_stopping && routes.remote(*node).is_some_and(|remote| remote.link.is_routable())
        };
        for node in table.indexes().filter(|node| !table.is_in_own_region(*node) && !takes_deltas(node)) {
            let mut others = table.indexes().filter(|other| table.node(*other).region == table.node(node).region);
            if let Some(remote) = routes.remote(node)
                && let Some(other) = others.find(takes_deltas).and_then(|other| routes.remote(other))
            {
                remote.queue.redirect_cross_region(&other.queue);
            }
        }
    }
}

/// Returns the link target that a member advertises.
fn target(member: &Member) -> RemoteNode {
    RemoteNode { id: member.id.clone(), incarnation: member.incarnation, addr: member.link }
}

#[cfg(test)]
mod tests {
    use tidings_cluster::gossip_transport::clocks::SealHeader;
    use tidings_common::clock::Now;

    use super::*;
    use crate::partition::manager::testing::{View, links, member, newcomer, until};

    const fn at(seconds: u64) -> Uptime {
        Uptime::from_secs(seconds)
    }

    #[tokio::test]
    async fn linked_node_survives_gossip_removal() {
        let mut view = View::new(["eu-1", "eu-2", "eu-3"].map(member)).await;
        view.refresh(at(1));
        view.connect().await;
        view.refresh(at(2));
        let alive = |view: &View, id: &str| view.topology.members().get(&id.into()).map(|member| member.alive);

        view.members.0.truncate(1);
        view.refresh(at(1000));
        assert_eq!(["eu-2", "eu-3"].map(|id| alive(&view, id)), [Some(true); 2]);

        // Its clock is two minutes behind.
        let sealed =
            SealHeader { session: 1, counter: 1, wall: 1, node: "eu-2".into(), established: true, starved: false };
        view.gossip.clocks.measure(&sealed, Now { uptime: at(1001), wall_millis: 120_001 });
        view.refresh(at(1001));
        assert_eq!(["eu-2", "eu-3"].map(|id| alive(&view, id)), [None, Some(true)], "rejected node was retained");

        // The node is retained for a while, because its link may recover even though gossip will not.
        let link = view.topology.remotes().next().unwrap().link.clone();
        view.others[1].stop().await;
        until(|| !link.is_routable()).await;
        view.refresh(at(1002));
        view.refresh(at(1061));
        assert_eq!(alive(&view, "eu-3"), Some(false));
        view.refresh(at(1062));
        assert_eq!(alive(&view, "eu-3"), None);
    }

    #[tokio::test]
    async fn only_holders_are_compared_after_a_reconnect() {
        let mut view = View::new([member("eu-1"), member("eu-2"), newcomer("eu-3")]).await;
        view.refresh(at(1));
        view.connect().await;
        assert_eq!(view.refresh(at(100)).reconnected, [NodeId::from("eu-2")]);
    }

    #[tokio::test]
    async fn restart_requires_authenticated_link() {
        let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
        view.refresh(at(1));
        view.connect().await;
        view.refresh(at(2));
        let before = view.members.0[1].clone();

        // Nothing listens there.
        view.members.0[1] = Member { incarnation: 3, ..newcomer("eu-2") };
        assert!(view.refresh(at(3)).routes.is_none(), "an unauthenticated restart changed the routes");
        assert_eq!(view.topology.members().get(&before.id), Some(&before));

        view.others[0].stop().await;
        let again = links("eu-2", 2).await;
        let after = Member { incarnation: 2, link: again.local_addr(), ..newcomer("eu-2") };
        view.members.0[1] = after.clone();
        let restarted = tokio::time::timeout(Duration::from_secs(60), async {
            while view.topology.members().get(&after.id) != Some(&after) {
                view.refresh(at(4));
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        restarted.await.unwrap();
    }

    #[tokio::test]
    async fn only_linked_members_are_authenticated() {
        let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
        view.members.0.push(member("us-1"));
        view.refresh(at(1));
        let link = view.topology.remotes().next().unwrap().link.clone();
        until(|| link.is_routable()).await;
        let proven = |view: &View| -> Vec<(String, bool)> {
            view.topology.proven_members().0.iter().map(|member| (member.id.to_string(), member.alive)).collect()
        };
        let both = |alive| [("eu-1".to_owned(), true), ("eu-2".to_owned(), alive)];

        // Gossip no longer arrives, but the link works.
        view.members.0[1].alive = false;
        view.refresh(at(2));
        assert_eq!(proven(&view), both(true));
        view.others[0].stop().await;
        until(|| !link.is_routable()).await;
        view.refresh(at(3));
        assert_eq!(proven(&view), both(false));
    }
}
