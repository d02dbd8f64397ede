//! Lifecycle of the partitions on this node:
//!
//! ```text
//! missing ── start_pulls ──> pulling ── in sync ──> held ── start_handovers ──> handing over ── confirmed ──> dropped
//!    ^ └── no other holder, settled ──────────────────^                            ^                            │
//!    └──────── failed: retry ────┘                                                 └───── a record arrives ─────┘
//! ```
//!
//! Invariants:
//! * A partition is in at most one of `held`, `pulls` and `handovers`.
//! * A partition is held only if it was in sync with another holder, or no other holder was known.
//! * A partition is released only when all its assigned nodes hold it. A dead node may return empty or not at all, so
//!   this copy stays until that node leaves the placement.
//! * Only a [handover](super::handover) drops records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_api::Transfer;
use tidings_cluster::link::Link;
use tidings_cluster::{NodeId, NodeIndex, PartitionSet, RoutingTable};
use tidings_common::clock::Uptime;
use tidings_config::Replicate;
use tidings_swarm::{Partition, PartitionCount};

use super::handover::{self, MAX_HANDOVERS};
use crate::partition::anti_entropy::pull::PullReport;
use crate::partition::routes::Routes;
use crate::partition::unconfirmed::Unconfirmed;

/// Maximum concurrent pulls.
const MAX_PULLS: usize = 16;
/// Delay before a failed pull is retried, and between the handovers of a partition.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The partitions that this node holds, pulls or hands over.
pub(crate) struct Inventory {
    partitions: PartitionCount,
    held: PartitionSet,
    /// The set last advertised by gossip.
    advertised: PartitionSet,
    pulls: BTreeMap<Partition, RunningPull>,
    /// Pulls that have failed, and handovers that have ended.
    retries: BTreeMap<Partition, Retry>,
    handovers: BTreeSet<Partition>,
    /// Subset of `held` that this node began to hold while it knew of no other node.
    claimed_alone: BTreeSet<Partition>,
    /// Totals since the last completed handoff.
    handoff: Handoff,
}

struct RunningPull {
    began: Uptime,
    from: NodeId,
    /// The owner has failed, and with it the records pulled so far.
    lost: bool,
}

struct Retry {
    attempts: u32,
    at: Uptime,
}

#[derive(Default)]
struct Handoff {
    partitions: usize,
    records: u64,
    /// This node has records that its sources are missing.
    is_ahead: bool,
}

impl Inventory {
    pub(crate) fn new(partitions: PartitionCount) -> Self {
        Self {
            partitions,
            held: PartitionSet::default(),
            advertised: PartitionSet::default(),
            pulls: BTreeMap::new(),
            retries: BTreeMap::new(),
            handovers: BTreeSet::new(),
            claimed_alone: BTreeSet::new(),
            handoff: Handoff::default(),
        }
    }

    pub(crate) fn held(&self) -> &PartitionSet {
        &self.held
    }

    /// Returns the number of partitions that this node does not serve, but has yet to hand over and drop.
    pub(crate) fn dropping(&self, table: &RoutingTable, unconfirmed: &Unconfirmed) -> usize {
        let foreign = self.partitions.iter().filter(|it| !table.is_assigned_here(*it) && !self.held.contains(*it));
        foreign.filter(|partition| unconfirmed.contains(*partition) || self.handovers.contains(partition)).count()
    }

    pub(crate) fn transfers(&self, now: Uptime) -> Vec<Transfer> {
        let transfer = |(partition, pull): (&Partition, &RunningPull)| Transfer {
            partition: partition.0,
            from: pull.from.to_string(),
            elapsed_seconds: now.duration_since(pull.began).as_secs_f64(),
        };
        self.pulls.iter().map(transfer).collect()
    }

    /// Returns whether the held set has changed since the last call.
    pub(crate) fn take_has_changed(&mut self) -> bool {
        let has_changed = self.held != self.advertised;
        self.advertised.clone_from(&self.held);
        has_changed
    }

    /// Whether this node holds all partitions that are assigned to it.
    pub(crate) fn is_complete(&self, table: &RoutingTable) -> bool {
        self.missing(table).is_empty()
    }

    /// Whether all live nodes that are assigned one of this node's partitions hold it, so that this node may leave.
    pub(crate) fn is_replaced(&self, table: &RoutingTable) -> bool {
        let may_pull = |node: &&NodeIndex| table.node(**node).alive && !table.node(**node).is_stopping;
        self.held.iter().all(|partition| {
            let holds = |node: &NodeIndex| *node != table.me() && table.in_region(partition).contains(node);
            table.assigned(partition).iter().filter(may_pull).all(holds)
        })
    }

    /// Whether a pull or a handover of a partition is running, or must wait before the next attempt.
    fn is_busy(&self, partition: Partition, now: Uptime) -> bool {
        self.pulls.contains_key(&partition)
            || self.handovers.contains(&partition)
            || self.retries.get(&partition).is_some_and(|retry| now < retry.at)
    }

    /// Stops holding the partitions that this node has claimed alone and that an older node turns out to hold. This copy
    /// may be nearly empty, so the node must pull them first. Its own records reach the others afterwards.
    pub(crate) fn yield_to_older_holders(&mut self, table: &RoutingTable) {
        let Some(me) = table.nodes().get(table.me().index()) else { return };
        let is_older = |node: &NodeIndex| {
            table.node(*node).incarnation < me.incarnation && !table.crosses_residency_boundary(*node)
        };
        for partition in
            self.claimed_alone.extract_if(.., |partition| table.candidates(*partition).iter().any(is_older))
        {
            self.held.remove(partition);
        }
    }

    /// Returns the pulls to start for missing partitions, each with the link to its source.
    ///
    /// A partition with no other holder is held immediately if the membership is `settled`.
    pub(crate) fn start_pulls(&mut self, routes: &Routes, settled: bool, now: Uptime) -> Vec<(Partition, Arc<Link>)> {
        let table = &routes.table;
        let mut started = Vec::new();
        for partition in self.missing(table) {
            if self.is_busy(partition, now) {
                continue;
            }

            if table.candidates(partition).iter().all(|node| *node == table.me()) {
                if settled {
                    self.hold(partition);
                    self.claimed_alone.extend(table.is_alone().then_some(partition));
                }
                continue;
            }

            if self.pulls.len() >= MAX_PULLS {
                break;
            }
            if let Some((node, link)) = self.source(routes, partition) {
                self.pulls
                    .insert(partition, RunningPull { began: now, from: table.node(node).id.clone(), lost: false });
                started.push((partition, link));
            }
        }
        started
    }

    fn missing(&self, table: &RoutingTable) -> Vec<Partition> {
        let assigned = self.partitions.iter().filter(|partition| table.is_assigned_here(*partition));
        assigned.filter(|partition| !self.held.contains(*partition)).collect()
    }

    fn hold(&mut self, partition: Partition) {
        tracing::debug!(event = "partition_held", %partition, "now holding a partition");
        self.held.insert(partition);
    }

    /// Chooses the source of a pull, rotating over holders on each attempt.
    ///
    /// Other regions are used only if no holder in this region is reachable, and never in place of one if data
    /// residency (`cluster.replicate`) withholds this region's peers from them.
    fn source(&self, routes: &Routes, partition: Partition) -> Option<(NodeIndex, Arc<Link>)> {
        let attempts = self.retries.get(&partition).map_or(0, |retry| retry.attempts as usize);
        let table = &routes.table;
        let reachable = |nodes: &[NodeIndex]| -> Vec<_> {
            let remotes = nodes.iter().filter_map(|node| Some((*node, routes.remote(*node)?)));
            remotes.filter(|(_, remote)| remote.link.is_routable()).collect()
        };
        let mut reachable_holders = reachable(table.in_region(partition));
        let has_all = table.in_region(partition).is_empty() || table.replicate() == Replicate::Full;
        if reachable_holders.is_empty() && has_all {
            reachable_holders = reachable(table.candidates(partition));
        }
        let (node, remote) = reachable_holders.get(attempts.checked_rem(reachable_holders.len())?)?;
        Some((*node, remote.link.clone()))
    }

    /// Records the result of a pull; `None` if it failed.
    pub(crate) fn pull_ended(&mut self, partition: Partition, pulled: Option<&PullReport>, now: Uptime) {
        let Some(pull) = self.pulls.remove(&partition) else { return };
        let attempts = self.retries.remove(&partition).map_or(0, |retry| retry.attempts) + 1;
        match pulled {
            Some(pulled) if !pull.lost => {
                self.hold(partition);
                self.handoff.partitions += 1;
                self.handoff.records += pulled.merged.kept;
                self.handoff.is_ahead |= pulled.is_ahead;
            }
            _ => {
                tracing::debug!(event = "pull_retry_scheduled", %partition, attempts, "will pull the partition again");
                self.retries.insert(partition, Retry { attempts, at: now + RETRY_DELAY });
            }
        }
    }

    /// Completes and logs a handoff once all assigned partitions are held. Returns whether other nodes should compare
    /// with this node because it is ahead of them.
    pub(crate) fn complete_handoff(&mut self, table: &RoutingTable) -> bool {
        if self.handoff.partitions == 0 || !self.is_complete(table) {
            return false;
        }
        let Handoff { partitions, records, is_ahead } = std::mem::take(&mut self.handoff);
        tracing::info!(event = "handoff_completed", partitions, records, "handoff complete, now serving partitions");
        is_ahead
    }

    /// Marks partitions whose data was lost as missing.
    pub(crate) fn lose(&mut self, is_lost: impl Fn(Partition) -> bool) {
        for (partition, pull) in &mut self.pulls {
            pull.lost |= is_lost(*partition);
        }
        let lost: Vec<Partition> = self.held.iter().filter(|partition| is_lost(*partition)).collect();
        for partition in lost {
            tracing::debug!(event = "partition_lost", %partition, "owner failed; pulling the partition again");
            self.release(partition);
        }
    }

    fn release(&mut self, partition: Partition) {
        self.held.remove(partition);
        self.claimed_alone.remove(&partition);
    }

    /// Returns the handovers to start for unassigned partitions, each with its successors, and releases the partitions.
    /// Each must be followed by [`Inventory::handover_ended`].
    pub(crate) fn start_handovers(
        &mut self,
        routes: &Routes,
        unconfirmed: &Unconfirmed,
        now: Uptime,
    ) -> Vec<(Partition, Vec<Arc<Link>>)> {
        let table = &routes.table;
        let mut started = Vec::new();
        for partition in self.partitions.iter().filter(|partition| !table.is_assigned_here(*partition)) {
            let is_due = if self.held.contains(partition) {
                is_surplus(table, partition)
            } else {
                unconfirmed.contains(partition)
            };
            if !is_due || self.is_busy(partition, now) || self.handovers.len() >= MAX_HANDOVERS {
                continue;
            }
            let successors = handover::successors(routes, partition);
            if !successors.is_empty() && !handover::would_overtake_deltas(routes, partition) {
                tracing::debug!(event = "handover_started", %partition, "handing over a partition");
                self.release(partition);
                self.handovers.insert(partition);
                started.push((partition, successors));
            }
        }
        started
    }

    pub(crate) fn handover_ended(&mut self, partition: Partition, now: Uptime) {
        self.handovers.remove(&partition);
        self.retries.insert(partition, Retry { attempts: 0, at: now + RETRY_DELAY });
    }
}

/// Returns whether all the partition's assigned nodes in this region hold it.
fn is_surplus(table: &RoutingTable, partition: Partition) -> bool {
    let assigned = table.assigned(partition);
    !assigned.is_empty() && assigned.iter().all(|node| table.in_region(partition).contains(node))
}

#[cfg(test)]
mod tests {
    use tidings_cluster::Member;

    use super::*;
    use crate::partition::manager::testing::{PARTITIONS, View, member, newcomer, table, until};
    use crate::partition::record_codec::RecordBatch;

    fn dead(id: &str) -> Member {
        Member { alive: false, ..member(id) }
    }

    /// An inventory with all partitions held.
    fn everything() -> Inventory {
        Inventory { held: PartitionSet::all(PARTITIONS), ..Inventory::new(PARTITIONS) }
    }

    #[test]
    fn release_waits_for_all_assigned_nodes() {
        let releases = |others: [Member; 2]| {
            let table = table("eu-1", [member("eu-1")].into_iter().chain(others));
            is_surplus(&table, PARTITIONS.iter().find(|partition| !table.is_assigned_here(*partition)).unwrap())
        };
        assert!(releases([member("eu-2"), member("eu-3")]));
        assert!(!releases([member("eu-2"), newcomer("eu-3")]));
        assert!(!releases([member("eu-2"), dead("eu-3")]), "one copy would be left");
        assert!(!releases([dead("eu-2"), dead("eu-3")]), "no copy would be left");
    }

    #[test]
    fn leaving_node_waits_for_live_nodes_to_pull() {
        let is_replaced = |others: &[Member]| {
            let members = [Member { leaving: true, ..member("eu-1") }].into_iter().chain(others.iter().cloned());
            everything().is_replaced(&table("eu-1", members))
        };
        assert!(is_replaced(&[member("eu-2"), member("eu-3")]));
        assert!(is_replaced(&[member("eu-2"), dead("eu-3")]));
        assert!(!is_replaced(&[member("eu-2"), newcomer("eu-3")]));
        assert!(is_replaced(&[]), "the last node must be able to leave");
    }

    #[tokio::test]
    async fn handover_waits_for_a_link_and_repeats_for_new_records() {
        let mut view = View::new(["eu-1", "eu-2", "eu-3"].map(member)).await;
        view.refresh(Uptime::ZERO);
        let unconfirmed = Unconfirmed::new(PARTITIONS);
        let mut inventory = everything();
        assert!(inventory.start_handovers(&view.routes(), &unconfirmed, Uptime::ZERO).is_empty());

        view.connect().await;
        let mut run_handovers = |second| {
            let now = Uptime::from_secs(second);
            let started = inventory.start_handovers(&view.routes(), &unconfirmed, now);
            let started: Vec<_> = started.into_iter().map(|(partition, _)| partition).collect();
            for partition in &started {
                assert!(!inventory.held.contains(*partition));
                unconfirmed.take(*partition);
                inventory.handover_ended(*partition, now);
            }
            started
        };
        let first = run_handovers(0)[0];
        assert_eq!(run_handovers(1), []);
        unconfirmed.add_since(first, 7);
        assert_eq!(run_handovers(2), [first]);
    }

    #[tokio::test]
    async fn handover_does_not_overtake_the_deltas_from_a_cut() {
        let mut view = View::new(["eu-1", "eu-2", "eu-3"].map(member)).await;
        view.refresh(Uptime::ZERO);
        view.connect().await;
        let routes = view.routes();
        let late = routes.remote(routes.table.index_of(&"eu-3".into()).unwrap()).unwrap();
        view.others[1].stop().await;
        until(|| !late.link.is_routable()).await;
        late.queue.push(RecordBatch::default(), false, Uptime::ZERO);
        until(|| late.queue.status().lag > Duration::from_millis(2100)).await;

        let unconfirmed = Unconfirmed::new(PARTITIONS);
        assert!(everything().start_handovers(&routes, &unconfirmed, Uptime::ZERO).is_empty());
        late.queue.clear();
        assert!(!everything().start_handovers(&routes, &unconfirmed, Uptime::ZERO).is_empty());
    }

    #[test]
    fn partitions_claimed_alone_yield_to_an_older_holder() {
        for (incarnation, yields) in [(1, true), (3, false)] {
            let mut inventory = Inventory::new(PARTITIONS);
            let me = Member { incarnation: 2, ..newcomer("eu-1") };
            inventory.start_pulls(&Routes::new(table("eu-1", [me.clone()]), vec![None]), true, Uptime::ZERO);
            assert_eq!(inventory.held, PartitionSet::all(PARTITIONS));
            inventory.yield_to_older_holders(&table("eu-1", [me, Member { incarnation, ..member("eu-2") }]));
            assert_eq!(inventory.held.is_empty(), yields);
        }
    }

    #[test]
    fn pull_is_repeated_if_its_owner_failed() {
        let mut inventory = Inventory::new(PARTITIONS);
        let partitions = [Partition(0), Partition(1)];
        let running = || RunningPull { began: Uptime::ZERO, from: "eu-2".into(), lost: false };
        inventory.pulls.extend(partitions.map(|partition| (partition, running())));
        inventory.lose(|partition| partition == Partition(1));
        for partition in partitions {
            inventory.pull_ended(partition, Some(&PullReport::default()), Uptime::ZERO);
        }
        assert_eq!(inventory.held.iter().collect::<Vec<_>>(), [Partition(0)]);
    }

    #[tokio::test]
    async fn pulls_prefer_own_region() {
        for (holder, from) in [(member("eu-1"), "eu-1"), (newcomer("eu-1"), "us-1")] {
            let mut view = View::new([newcomer("eu-2"), holder, member("us-1")]).await;
            view.refresh(Uptime::ZERO);
            view.connect().await;

            let mut inventory = Inventory::new(PARTITIONS);
            // The first attempt failed.
            let retry = |partition| (partition, Retry { attempts: 1, at: Uptime::ZERO });
            inventory.retries = PARTITIONS.iter().map(retry).collect();
            let pulls = inventory.start_pulls(&view.routes(), true, Uptime::ZERO);
            assert!(!pulls.is_empty() && pulls.iter().all(|(_, link)| link.target().id.as_str() == from));
        }
    }
}
