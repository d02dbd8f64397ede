//! From the membership to the routes: who counts, where partitions are placed, and the way to each other node.
//!
//! Invariants:
//! * Each other member has one link and one queue per incarnation, except that edge nodes have none to each other. What waits
//!   in the queue of an earlier incarnation moves to that of the next.
//! * While the link to a node leads to an earlier start than the one that gossip reports, the node stays as it was. Anyone who has
//!   the gossip key can invent a restart; a real one soon proves itself over a link of its own.
//! * The routes are built from [`Topology::members`]: gossip's members, except that this node is listed with what it really
//!   holds, and that a node counts as alive while its link answers, even one that gossip has forgotten. Gossip may fail where
//!   links do not, and that is no reason to leave clients without answers. Placement counts a node only once it has proven its
//!   identity over its link.
//! * The routes are replaced only if the members, the placement or the ways to other nodes have changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::arguments::ManagerArguments;
use crate::partition::replication::{DeltaQueue, Peer, Routes};
use tidings_cluster::link::PeerTarget;
use tidings_cluster::{
    Member, Members, NodeId, NodeIndex, PartitionSet, Placement, RoutingTable, StableMembers, StableMembership,
};
use tidings_common::telemetry::trace::names;
use tidings_swarm::PartitionCount;

/// A link that is down for less than this loses nothing: all changes are still in the queue.
const CUT: Duration = Duration::from_secs(1);
/// How long it may take after a cut until copies on both sides have been compared, and are equal again.
const REPAIR: Duration = Duration::from_secs(30);

pub struct Topology {
    arguments: Arc<ManagerArguments>,
    stability: StableMembership,
    stable_members: StableMembers,
    placement: Placement,
    /// What the routes were built from.
    members: Members,
    /// The ways to other nodes.
    peers: BTreeMap<NodeId, Peer>,
    /// What gossip last said of those starts of linked nodes that have proven their identity.
    proven: BTreeMap<NodeId, Member>,
    /// Since when nodes cannot be reached; zero for those that never could be.
    unreachable_since: BTreeMap<NodeId, Duration>,
    /// When nodes could be reached again whose copies may differ from those here.
    reunited: BTreeMap<NodeId, Duration>,
    summary: Summary,
}

/// What this node knows about itself before gossip does.
#[derive(Clone, Copy)]
pub struct OwnState<'a> {
    pub held: &'a PartitionSet,
    pub leaving: bool,
}

/// What [`Topology::refresh`] has changed.
#[derive(Default)]
pub struct TopologyChanges {
    /// Nodes that answer again after a cut.
    pub reconnected: Vec<NodeId>,
    /// The routes before and after, if they were replaced.
    pub routes: Option<(Arc<Routes>, Arc<Routes>)>,
}

/// What changes only when the routes do.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Partitions that each node answers for in its region, in the order of the table.
    pub owned: Vec<usize>,
    /// Partitions that placement assigns to this node.
    pub placed: usize,
    /// Partitions of which this region has fewer copies than it should.
    pub under_replicated: usize,
}

impl Summary {
    fn new(table: &RoutingTable, partitions: PartitionCount, replicas: u8) -> Self {
        let holds = |node: &NodeIndex| table.node(*node).alive && !table.node(*node).is_edge;
        let in_region = table.indexes().filter(|node| holds(node) && table.is_in_own_region(*node)).count();
        let copies = in_region.min(replicas.into());
        let mut summary = Self { owned: vec![0; table.nodes().len()], ..Self::default() };
        for partition in partitions.iter() {
            let mut region = None;
            // Candidates of one region are adjacent, its owner first.
            for &node in table.candidates(partition) {
                let of = &table.node(node).region;
                if region != Some(of) {
                    region = Some(of);
                    summary.owned[node.index()] += 1;
                }
            }
            summary.placed += usize::from(table.is_placed_here(partition));
            summary.under_replicated += usize::from(table.in_region(partition).len() < copies);
        }
        summary
    }
}

impl Topology {
    pub fn new(arguments: Arc<ManagerArguments>) -> Self {
        let stable_members = StableMembers::default();
        Self {
            stability: StableMembership::new(arguments.stable_after),
            placement: Placement::compute(&stable_members, arguments.partitions, arguments.replicas),
            stable_members,
            members: Members::default(),
            peers: BTreeMap::new(),
            proven: BTreeMap::new(),
            unreachable_since: BTreeMap::new(),
            reunited: BTreeMap::new(),
            summary: Summary::default(),
            arguments,
        }
    }

    /// The ways to all other nodes.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// This node, and those members that have proven their identity over a link.
    pub fn proven_members(&self) -> Members {
        let as_proven = |member: &Member| {
            if member.id == self.arguments.me {
                return Some(member.clone());
            }
            let (proven, peer) = (self.proven.get(&member.id)?, self.peers.get(&member.id)?);
            let leaving = proven.leaving || peer.link.is_revoked();
            Some(Member { alive: member.alive, leaving, ..proven.clone() })
        };
        Members(self.members.0.iter().filter_map(as_proven).collect())
    }

    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Whether this node and another one may have accepted announces that the other lacks: they cannot reach each other, or could
    /// not until recently.
    pub fn is_apart(&self, node: &NodeId, now: Duration) -> bool {
        let recently = |since: &Duration| now.saturating_sub(*since) < REPAIR;
        self.unreachable_since.contains_key(node) || self.reunited.get(node).is_some_and(recently)
    }

    /// Follows the members that gossip reports and the state of the links, and replaces the routes if needed.
    pub fn refresh(&mut self, gossip: &Members, own: OwnState<'_>, now: Duration) -> TopologyChanges {
        let mut members = self.with_forgotten(gossip, now);
        // Edge nodes hold nothing that another one would ask for, and there may be many.
        let is_edge = members.get(&self.arguments.me).is_some_and(|me| me.weight == 0);
        let others = members.0.iter().filter(|member| member.id != self.arguments.me);
        let targets: Vec<_> = others
            .filter(|member| !is_edge || self.proven.get(&member.id).unwrap_or(member).weight > 0)
            .map(target)
            .collect();
        self.arguments.links.set_peers(&targets);
        self.keep_proven(&mut members);
        let peers_changed = self.update_peers(&targets);
        let mut reconnected = self.update_reachability(now);
        // A node that has just started holds nothing yet, and so has nothing that others lack.
        reconnected.retain(|id| !own.held.is_empty() && members.get(id).is_some_and(|it| !it.held.is_empty()));
        self.reunited.extend(reconnected.iter().map(|id| (id.clone(), now)));

        let members = self.effective_members(members, own);
        let placement_changed = self.update_placement(&members, now);

        let mut changes = TopologyChanges { reconnected, routes: None };
        if peers_changed || placement_changed || members != self.members {
            self.members = members;
            changes.routes = Some(self.replace_routes());
        }
        changes
    }

    /// The members that gossip reports, and those whose links work, or did recently, although gossip has forgotten them after a
    /// quarter of an hour of silence. A member that is refused is not kept. That is because of its certificate or its clock, as
    /// settings never change while a node runs.
    fn with_forgotten(&self, gossip: &Members, now: Duration) -> Members {
        let ManagerArguments { gossip: source, stable_after, .. } = &*self.arguments;
        let is_kept = |member: &&Member| {
            let unreachable = self.unreachable_since.get(&member.id);
            let works = unreachable.is_none_or(|since| now.saturating_sub(*since) < *stable_after);
            let is_revoked = self.peers.get(&member.id).is_none_or(|peer| peer.link.is_revoked());
            works && !is_revoked && !source.clocks().readings(now).iter().any(|it| it.node == member.id && it.is_far())
        };
        let forgotten = self.members.0.iter().filter(|member| gossip.get(&member.id).is_none()).filter(is_kept);
        let mut members = gossip.clone();
        members.0.extend(forgotten.map(|member| Member { alive: false, ..member.clone() }));
        members.0.sort_by(|a, b| a.id.cmp(&b.id));
        members
    }

    /// Replaces what gossip says of another start of a node than the one that its link leads to.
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

    /// Keeps a link and a queue for each other node. Returns whether any has changed.
    fn update_peers(&mut self, targets: &[PeerTarget]) -> bool {
        let count = self.peers.len();
        self.peers.retain(|id, _| targets.iter().any(|target| target.id == *id));
        let mut changed = self.peers.len() != count;

        for target in targets {
            let Some(link) = self.arguments.links.link(&target.id) else { continue };
            if self.peers.get(&target.id).is_some_and(|peer| Arc::ptr_eq(&peer.link, &link)) {
                continue;
            }
            let ManagerArguments { hint_bytes, ack_deadline, clock, traces, .. } = &*self.arguments;
            let queue = DeltaQueue::new(link.clone(), *hint_bytes, *ack_deadline, clock.clone(), traces.clone());
            let peer = Peer { link, queue: queue.clone() };
            if let Some(before) = self.peers.insert(target.id.clone(), peer) {
                before.queue.move_to(&queue);
            }
            // Both nodes may have accepted announces before they met.
            self.unreachable_since.entry(target.id.clone()).or_default();
            changed = true;
        }
        changed
    }

    /// Notes which nodes cannot be reached. Returns those that answer again after a cut.
    fn update_reachability(&mut self, now: Duration) -> Vec<NodeId> {
        let mut reconnected = Vec::new();
        for (id, peer) in &self.peers {
            if !peer.link.is_routable() {
                if !self.unreachable_since.contains_key(id) {
                    tracing::debug!(event = "peer_unreachable", peer = %id, "a node cannot be reached");
                    self.unreachable_since.insert(id.clone(), now);
                }
            } else if let Some(since) = self.unreachable_since.remove(id)
                && now.saturating_sub(since) >= CUT
            {
                tracing::debug!(event = "peer_reconnected", peer = %id, "a node can be reached");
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
                member.leaving |= own.leaving;
            } else {
                let link = self.peers.get(&member.id).map(|peer| &peer.link);
                member.alive |= link.is_some_and(|link| link.is_routable());
                if link.is_some_and(|link| link.is_revoked()) {
                    (member.alive, member.leaving) = (false, true);
                }
            }
        }
        members
    }

    /// Computes the placement again if the stable members have changed. Returns whether they have.
    fn update_placement(&mut self, members: &Members, now: Duration) -> bool {
        // Anyone who has the gossip key can claim anything; over a link, a member has proven its identity.
        let mut members = members.clone();
        for member in members.0.iter_mut().filter(|member| member.id != self.arguments.me) {
            member.alive &= self.peers.get(&member.id).is_some_and(|peer| peer.link.is_proven());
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
        tracing::info_span!(target: names::TARGET, names::span::PLACEMENT, members = alive, fingerprint);
        true
    }

    /// Publishes new routes. Returns the old and the new ones.
    fn replace_routes(&mut self) -> (Arc<Routes>, Arc<Routes>) {
        let ManagerArguments { me, partitions, replicas, routes, .. } = &*self.arguments;
        let table = RoutingTable::build(me, &self.members, &self.placement, *partitions);
        let peers = table.nodes().iter().map(|node| Some(self.peers.get(&node.id)?.clone())).collect();
        self.summary = Summary::new(&table, *partitions, *replicas);

        let after = Arc::new(Routes::new(table, peers));
        let before = routes.swap(after.clone());
        tracing::debug!(event = "routes_replaced", nodes = after.table.nodes().len(), "routes have changed");
        (before, after)
    }

    /// Moves what waits for an unreachable node of another region to another node there, so that the region need not
    /// wait until that node is back.
    pub fn redirect_hints(&self) {
        let routes = self.arguments.routes.load();
        let table = &routes.table;
        if table.own_region().is_none() {
            return;
        }
        for node in table.indexes().filter(|node| !table.is_in_own_region(*node)) {
            let Some(peer) = routes.peer(node).filter(|peer| !peer.link.is_routable()) else { continue };
            let others = table.indexes().filter(|other| table.node(*other).region == table.node(node).region);
            let mut reachable = others.filter_map(|other| routes.peer(other)).filter(|it| it.link.is_routable());
            if let Some(other) = reachable.next() {
                peer.queue.redirect_cross_region(&other.queue);
            }
        }
    }
}

/// Where a member can be reached, according to gossip.
fn target(member: &Member) -> PeerTarget {
    PeerTarget { id: member.id.clone(), incarnation: member.incarnation, addr: member.link }
}

#[cfg(test)]
mod tests;
