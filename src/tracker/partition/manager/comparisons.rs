//! Decides which copies to compare and when: in regular turns, and at once after a failover.
//!
//! Regular comparisons cycle through all held partitions. Urgent comparisons follow events that may cause divergence.
//!
//! Invariants:
//! * At most one comparison of a partition runs at a time.
//! * An urgent comparison is cancelled only if the remote node is dead (its return schedules a new one) or either node
//!   no longer holds the partition. It stays pending while a live node is unreachable, because reconnecting within a
//!   second schedules nothing.
//! * Regular comparisons are spread over [`COMPARISON_INTERVAL`] to avoid load spikes. Those with a node that cannot
//!   become equal, as when it is full, slow down to [`FUTILE_BYTES_PER_SECOND`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::link::Link;
use tidings_cluster::{NodeId, NodeIndex, PartitionSet, Region, RoutingTable, TableNode};
use tidings_common::clock::Uptime;
use tidings_swarm::{Partition, PartitionCount};
use tidings_telemetry::trace::names;

use crate::partition::anti_entropy::pull::{PullError, PullKind, PullReport};
use crate::partition::routes::Routes;

/// Interval at which each partition is compared with one other copy. Partners rotate over the holders in this region
/// and, if this node is the primary in its region, the primaries of other regions.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(45);
/// On a node below [`SCAN_BUDGET`], the regular comparisons of this period start together, and share their packets and
/// wake-ups. On a larger node, their scans would add up to a load spike.
const BATCH_PERIOD: Duration = Duration::from_secs(4);
/// Maximum concurrent comparisons.
const MAX_RUNNING: usize = 32;

/// Records per node that get a thorough comparison in one [`COMPARISON_INTERVAL`]. Copies remove an empty
/// swarm up to a minute apart, so the counts of a large partition usually differ and comparing them takes a scan.
const SCAN_BUDGET: usize = 1_000_000;

/// Average rate at which regular comparisons with one node may transfer data that changes nothing.
const FUTILE_BYTES_PER_SECOND: f64 = 2_000.0;

/// Delay before a comparison that yielded to a backlog of deltas is retried.
const BACKLOG_DELAY: Duration = Duration::from_secs(5);
/// Concurrency limit for urgent comparisons, which spend nearly all their time waiting for changes to settle.
const MAX_RUNNING_URGENT: usize = 64;
/// Delay after a reconnect, so that queued hints are delivered first.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Delay before a failed comparison is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Delay after a node dies, so that other nodes detect the failure first.
const FAILOVER_DELAY: Duration = Duration::from_secs(3);
/// Delay after dropped deltas or a reconnect. Exceeds the digest lag of three seconds, so that the most recently
/// dropped or accepted records are compared too.
const GAP_DELAY: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Comparisons {
    running: BTreeSet<Partition>,
    /// Nodes scheduled for a comparison of all partitions.
    nodes: BTreeMap<NodeId, NodeSchedule>,
    /// Subset of `nodes` that dropped deltas for this node.
    dropped: BTreeSet<NodeId>,
    /// Comparisons that become urgent at the given uptime.
    postponed: BTreeMap<(Partition, NodeId), Uptime>,
    /// Partitions to be compared with a node as soon as possible.
    urgent: BTreeSet<(Partition, NodeId)>,
    /// Urgent comparisons blocked on a live but unreachable node.
    unreachable: BTreeSet<(Partition, NodeId)>,
    /// Running urgent comparisons and their partners.
    running_urgent: BTreeMap<Partition, NodeId>,
    /// Running regular comparisons and their partners.
    running_regular: BTreeMap<Partition, NodeId>,
    /// Running regular comparisons with another region.
    running_cross_region: BTreeSet<Partition>,
    /// The uptime until which regular comparisons with a node are skipped.
    skipped_until: BTreeMap<NodeId, Uptime>,
    /// A comparison may have fetched records from another region that the rest of this region is missing.
    compared_cross_region: bool,
    /// A comparison found records that its partner is missing.
    is_ahead: bool,
    /// Uptime at which `is_ahead` last triggered comparison requests.
    requested: Option<Uptime>,
    regular: RoundRobin,
}

/// Earliest and latest due times of a full comparison with a node. Tracking both ensures that a later event gets its
/// own comparison without delaying the pending one.
#[derive(Clone, Copy)]
struct NodeSchedule {
    next: Uptime,
    last: Uptime,
}

#[derive(Default)]
struct RoundRobin {
    /// Next partition to compare.
    partition: Partition,
    due: Uptime,
    /// Completed cycles over all held partitions.
    rounds: usize,
}

impl Comparisons {
    /// Schedules a full comparison after `node` dropped deltas for this node.
    ///
    /// `node` may have accepted announces for partitions it does not hold while their holders were unreachable. Such
    /// partitions are compared with another holder, which was sent the same deltas.
    pub(crate) fn changes_dropped(&mut self, node: NodeId, now: Uptime) {
        self.dropped.insert(node.clone());
        self.schedule_node(node, now + GAP_DELAY);
    }

    /// Schedules a full comparison with a reconnected node.
    pub(crate) fn node_reconnected(&mut self, node: NodeId, now: Uptime) {
        // The first comparison repairs quickly; the second covers records still within the digest lag.
        self.schedule_node(node.clone(), now + RECONNECT_DELAY);
        self.schedule_node(node, now + GAP_DELAY);
    }

    fn schedule_node(&mut self, node: NodeId, at: Uptime) {
        let schedule = self.nodes.entry(node).or_insert(NodeSchedule { next: at, last: at });
        schedule.next = schedule.next.min(at);
        schedule.last = schedule.last.max(at);
    }

    /// Schedules a comparison with `node` of a partition whose holder in some region has died.
    pub(crate) fn holder_died(&mut self, partition: Partition, node: NodeId, now: Uptime) {
        self.postponed.insert((partition, node), now + FAILOVER_DELAY);
    }

    /// Records the end of a comparison. An urgent comparison is retried if it failed.
    pub(crate) fn finished(&mut self, partition: Partition, pulled: Result<&PullReport, &PullError>, now: Uptime) {
        self.running.remove(&partition);
        self.is_ahead |= pulled.is_ok_and(|pulled| pulled.is_ahead);
        let found = pulled.is_ok_and(|pulled| pulled.merged.changed > 0);
        // A completed count that has grown is not among the changed records.
        let has_fetched = pulled.is_ok_and(|pulled| pulled.bytes > 0 && pulled.merged.rejected == 0);
        self.compared_cross_region |= self.running_cross_region.remove(&partition) && (found || has_fetched);
        if let Some(node) = self.running_regular.remove(&partition)
            && let Ok(pulled) = pulled
            && !found
        {
            let until = self.skipped_until.entry(node).or_default();
            let bytes = pulled.bytes + pulled.sketch_bytes;
            *until = now.max(*until) + Duration::from_secs_f64(bytes as f64 / FUTILE_BYTES_PER_SECOND);
        }
        if let Some(node) = self.running_urgent.remove(&partition)
            && let Err(error) = pulled
        {
            let delay = if *error == PullError::Backlogged { BACKLOG_DELAY } else { RETRY_DELAY };
            self.postponed.insert((partition, node), now + delay);
        }
    }

    /// Returns true once after each series of cross-region comparisons, when no urgent comparison remains. The other
    /// nodes of this region should then compare with this node.
    pub(crate) fn take_cross_region_done(&mut self) -> bool {
        let done = self.urgent.is_empty() && self.running_urgent.is_empty() && self.postponed.is_empty();
        done && std::mem::take(&mut self.compared_cross_region)
    }

    /// Returns whether other nodes should compare with this node because it is ahead of them.
    ///
    /// Rate-limited to once per [`COMPARISON_INTERVAL`], since a node at its storage limit never catches up.
    pub(crate) fn take_is_ahead(&mut self, now: Uptime) -> bool {
        let due = self.is_ahead && self.requested.is_none_or(|at| now.duration_since(at) >= COMPARISON_INTERVAL);
        if due {
            self.is_ahead = false;
            self.requested = Some(now);
        }
        due
    }

    /// Returns the number of pending urgent comparisons.
    pub(crate) fn waiting(&self) -> usize {
        self.urgent.len() + self.postponed.len()
    }

    /// Returns the comparisons to start now, each with the link to its partner. `records` is the size of this node.
    pub(crate) fn start_due(
        &mut self,
        routes: &Routes,
        held: &PartitionSet,
        records: usize,
        now: Uptime,
    ) -> Vec<(Partition, PullKind, Arc<Link>)> {
        let mut started = Vec::new();
        self.collect_urgent(routes, held, now);
        self.start_urgent(routes, records < SCAN_BUDGET, &mut started);
        self.start_regular(routes, held, records, now, &mut started);
        started
    }

    /// Moves due comparisons into `urgent`.
    fn collect_urgent(&mut self, routes: &Routes, held: &PartitionSet, now: Uptime) {
        let due = self.nodes.iter().filter(|(_, schedule)| schedule.next <= now);
        let due: Vec<_> = due.map(|(node, schedule)| (node.clone(), schedule.last)).collect();
        for (node, last) in due {
            if last > now {
                self.nodes.insert(node.clone(), NodeSchedule { next: last, last });
            } else {
                self.nodes.remove(&node);
            }
            let dropped = self.dropped.remove(&node);
            self.urgent.extend(held.iter().filter_map(|partition| {
                if is_shared(&routes.table, partition, &node) {
                    return Some((partition, node.clone()));
                }
                let other = other_holder(&routes.table, partition).filter(|_| dropped)?;
                Some((partition, routes.table.node(other).id.clone()))
            }));
        }

        self.urgent.append(&mut self.unreachable);
        let postponed = self.postponed.extract_if(.., |_, at| *at <= now).map(|(pair, _)| pair);
        self.urgent.extend(postponed.filter(|(partition, _)| held.contains(*partition)));
    }

    fn start_urgent(&mut self, routes: &Routes, thorough: bool, started: &mut Vec<(Partition, PullKind, Arc<Link>)>) {
        let table = &routes.table;
        for (partition, node) in std::mem::take(&mut self.urgent) {
            let Some(at) = table.index_of(&node).filter(|at| table.candidates(partition).contains(at)) else {
                continue;
            };
            let Some(remote) = routes.remote(at).filter(|remote| remote.link.is_routable()) else {
                self.unreachable.insert((partition, node));
                continue;
            };

            if self.running.len() >= MAX_RUNNING_URGENT || self.running.contains(&partition) {
                self.urgent.insert((partition, node));
                continue;
            }
            self.running.insert(partition);
            self.running_urgent.insert(partition, node);
            self.compared_cross_region |= !table.in_region(partition).contains(&at);
            started.push((partition, PullKind::Urgent { thorough }, remote.link.clone()));
        }
    }

    fn start_regular(
        &mut self,
        routes: &Routes,
        held: &PartitionSet,
        records: usize,
        now: Uptime,
        started: &mut Vec<(Partition, PullKind, Arc<Link>)>,
    ) {
        self.skipped_until.retain(|_, until| *until > now);
        let count = held.len() as u32;
        let starts_batch = records < SCAN_BUDGET && now >= self.regular.due;
        let horizon = if starts_batch { now + BATCH_PERIOD } else { now };
        while count > 0 && horizon >= self.regular.due && self.running.len() < MAX_RUNNING {
            self.regular.due =
                self.regular.due.max(now.saturating_sub(COMPARISON_INTERVAL)) + COMPARISON_INTERVAL / count;
            let Some(partition) = self.regular.take_partition(held) else { break };

            let partners = regular_partners(&routes.table, partition);
            // Offset by partition to spread the load over all partners.
            let turn = self.regular.rounds.wrapping_add(partition.index());
            let partner = turn.checked_rem(partners.len()).and_then(|turn| partners.get(turn).copied());
            let remote = partner.and_then(|node| routes.remote(node)).filter(|remote| remote.link.is_routable());
            if let Some(remote) = remote
                && !self.skipped_until.contains_key(&remote.link.target().id)
                && self.running.insert(partition)
            {
                self.running_regular.insert(partition, remote.link.target().id.clone());
                if partner.is_some_and(|node| !routes.table.is_in_own_region(node)) {
                    self.running_cross_region.insert(partition);
                }
                // Counted in whole rotations, so that the counts are compared with every partner.
                let thorough = (turn / partners.len()).is_multiple_of(1 + records / SCAN_BUDGET);
                started.push((partition, PullKind::Regular { thorough }, remote.link.clone()));
            }
        }
    }
}

impl RoundRobin {
    /// Returns the next held partition in round-robin order.
    fn take_partition(&mut self, held: &PartitionSet) -> Option<Partition> {
        let partition = match held.iter().find(|partition| *partition >= self.partition) {
            Some(partition) => partition,
            None => {
                self.rounds = self.rounds.wrapping_add(1);
                held.iter().next()?
            }
        };
        self.partition = Partition(partition.0.wrapping_add(1));
        Some(partition)
    }
}

/// Returns the partners for regular comparisons of a partition.
fn regular_partners(table: &RoutingTable, partition: Partition) -> Vec<NodeIndex> {
    let in_region = table.in_region(partition);
    let is_primary = in_region.first() == Some(&table.me());
    let cross_region = if is_primary { table.first_in_other_regions(partition) } else { &[] };
    in_region.iter().filter(|node| **node != table.me()).chain(cross_region).copied().collect()
}

/// Another holder of a partition in this region.
fn other_holder(table: &RoutingTable, partition: Partition) -> Option<NodeIndex> {
    table.in_region(partition).iter().copied().find(|node| *node != table.me())
}

/// Returns whether to compare a partition with a reconnected node: either it is a holder in this region, or it is a
/// holder elsewhere and this node is the primary in its region.
fn is_shared(table: &RoutingTable, partition: Partition, node: &NodeId) -> bool {
    let Some(node) = table.index_of(node) else { return false };
    let in_region = table.in_region(partition);
    let is_primary = in_region.first() == Some(&table.me());
    in_region.contains(&node) || is_primary && table.candidates(partition).contains(&node)
}

/// Returns the comparisons, as partition and partner, that a routing change requires of this node.
///
/// A dead node may have had deltas from other regions that it had not relayed within its region, and deltas of its own
/// region that it had not sent to the others. It need not have been the primary: it may have answered
/// in place of a slow primary.
///
/// Invariant: when a holder of a partition dies, the primary in its region (the first candidate there) and the primaries of
/// the other regions compare their copies. No other node needs to act.
pub(crate) fn after_failover(
    before: &RoutingTable,
    after: &RoutingTable,
    partitions: PartitionCount,
) -> Vec<(Partition, NodeId)> {
    let mut found = Vec::new();
    // A node that is not a member owns nothing.
    let Some(own_region) = after.own_region() else { return found };
    let me = after.node(after.me());
    for partition in partitions.iter() {
        let new = primaries(after, partition);
        if new.get(own_region).is_none_or(|primary| primary.id != me.id) {
            continue;
        }
        let holders = || before.candidates(partition).iter().map(|at| before.node(*at));
        let lost_holder = |region: &Region| holders().any(|holder| holder.region == *region && is_gone(after, holder));
        for (region, primary) in new.iter().filter(|(region, _)| **region != own_region) {
            if lost_holder(region) || lost_holder(own_region) {
                found.push((partition, primary.id.clone()));
            }
        }
    }
    found
}

/// Logs failovers to this node, and returns the number of partitions affected.
pub(crate) fn log_failovers(before: &RoutingTable, after: &RoutingTable, partitions: PartitionCount) -> u64 {
    let mut failed_over: BTreeMap<&NodeId, u64> = BTreeMap::new();
    for partition in partitions.iter() {
        if after.in_region(partition).first() != Some(&after.me()) {
            continue;
        }
        let primary = before.in_region(partition).first().map(|node| before.node(*node));
        // If the primary was this node, it is not gone, since it is running.
        if let Some(primary) = primary.filter(|primary| is_gone(after, primary)) {
            *failed_over.entry(&primary.id).or_default() += 1;
        }
    }
    for (node, partitions) in &failed_over {
        tracing::warn!(
            event = "partitions_failed_over",
            %node,
            partitions,
            "node is down; its partitions failed over to this node"
        );
        tracing::info_span!(
            target: names::TARGET,
            names::span::FAILOVER,
            { names::key::NODE } = %node,
            { names::key::PARTITIONS } = partitions,
        );
    }
    failed_over.values().sum()
}

/// Returns whether a node is dead, removed or restarted. Gossip may never report a restarted node as dead.
fn is_gone(table: &RoutingTable, node: &TableNode) -> bool {
    let now = table.index_of(&node.id).map(|now| table.node(now));
    now.is_none_or(|now| !now.alive || now.incarnation != node.incarnation)
}

/// The primary in each region, which is its first candidate.
fn primaries(table: &RoutingTable, partition: Partition) -> BTreeMap<&Region, &TableNode> {
    let mut primaries = BTreeMap::new();
    for node in table.candidates(partition).iter().map(|at| table.node(*at)) {
        primaries.entry(&node.region).or_insert(node);
    }
    primaries
}

#[cfg(test)]
mod tests {
    use tidings_cluster::Member;

    use super::*;
    use crate::partition::manager::testing::{self, PARTITIONS, View, member, newcomer};

    /// Returns the comparisons that "eu-1", holding only partition 1, starts at `second`.
    fn start(comparisons: &mut Comparisons, view: &View, second: u64) -> Vec<Partition> {
        let held = [Partition(1)].into_iter().collect();
        let started = comparisons.start_due(&view.routes(), &held, 0, Uptime::from_secs(second));
        started.into_iter().map(|(partition, ..)| partition).collect()
    }

    #[tokio::test]
    async fn urgent_comparison_waits_for_unreachable_node() {
        let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
        view.refresh(Uptime::ZERO);
        let mut comparisons = Comparisons::default();
        comparisons.holder_died(Partition(1), "eu-2".into(), Uptime::ZERO);
        assert!(start(&mut comparisons, &view, 3).is_empty());
        view.connect().await;
        assert_eq!(start(&mut comparisons, &view, 4), [Partition(1)]);
    }

    #[tokio::test]
    async fn futile_transfer_pauses_regular_comparisons() {
        let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
        view.refresh(Uptime::ZERO);
        view.connect().await;
        let mut comparisons = Comparisons::default();
        assert_eq!(start(&mut comparisons, &view, 0), [Partition(1)]);
        let futile = PullReport { bytes: 200_000, ..PullReport::default() };
        comparisons.finished(Partition(1), Ok(&futile), Uptime::ZERO);
        assert_eq!([45, 90, 135].map(|second| start(&mut comparisons, &view, second).len()), [0, 0, 1]);
    }

    #[tokio::test]
    async fn reconnected_node_is_compared_twice_before_its_regular_turn() {
        let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
        view.refresh(Uptime::ZERO);
        view.connect().await;
        let mut comparisons = Comparisons::default();
        comparisons.regular.due = Uptime::ZERO + COMPARISON_INTERVAL;
        comparisons.node_reconnected("eu-2".into(), Uptime::ZERO);
        let mut compared_at = Vec::new();
        for second in 0..30 {
            for partition in start(&mut comparisons, &view, second) {
                comparisons.finished(partition, Ok(&PullReport::default()), Uptime::from_secs(second));
                compared_at.push(second);
            }
        }
        assert_eq!(compared_at, [1, 4]);
    }

    #[tokio::test]
    async fn skips_comparison_with_former_holder() {
        let mut view = View::new([member("eu-1"), newcomer("eu-2")]).await;
        view.refresh(Uptime::ZERO);
        view.connect().await;
        let mut comparisons = Comparisons::default();
        comparisons.holder_died(Partition(1), "eu-2".into(), Uptime::ZERO);
        assert!(start(&mut comparisons, &view, 3).is_empty());
        assert_eq!(comparisons.waiting(), 0);
    }

    #[test]
    fn comparison_requests_are_rate_limited() {
        let mut comparisons = Comparisons::default();
        let more = PullReport { is_ahead: true, ..PullReport::default() };
        let requests = (0..450u64).filter(|tenth| {
            let now = Uptime::from_millis(100 * tenth) + COMPARISON_INTERVAL;
            comparisons.running.insert(Partition(1));
            comparisons.finished(Partition(1), Ok(&more), now);
            comparisons.take_is_ahead(now)
        });
        assert_eq!(requests.count(), 1, "expected one request per interval");
        assert!(comparisons.take_is_ahead(Uptime::ZERO + 3 * COMPARISON_INTERVAL), "the request must stay pending");
    }

    /// The routing table of `me` in a four-node cluster, with one member optionally replaced.
    fn table(me: &str, changed: Option<Member>) -> RoutingTable {
        let now = |id: &str| changed.clone().filter(|changed| changed.id.as_str() == id).unwrap_or_else(|| member(id));
        testing::table(me, ["ap-1", "ap-2", "eu-1", "eu-2"].map(now))
    }

    fn dead(id: &str) -> Option<Member> {
        Some(Member { alive: false, ..member(id) })
    }

    #[test]
    fn region_primaries_compare_after_failover() {
        let owned_by = |table: &RoutingTable, at: Partition, id: &str| {
            primaries(table, at).values().any(|primary| primary.id.as_str() == id)
        };
        let before = table("eu-2", None);
        let lost: Vec<Partition> = PARTITIONS.iter().collect();
        assert!(lost.iter().any(|at| !owned_by(&before, *at, "eu-1")), "the node must also be a mere replica");

        // Gossip may miss a quick restart.
        let restarted = Some(Member { incarnation: 2, ..newcomer("eu-1") });
        for gone in [dead("eu-1"), restarted] {
            let found = after_failover(&before, &table("eu-2", gone.clone()), PARTITIONS);
            assert_eq!(
                found.iter().map(|(at, _)| *at).collect::<Vec<_>>(),
                lost,
                "the new primary must compare all partitions that the node held"
            );
            let is_primary = |(at, node): &(Partition, NodeId)| owned_by(&before, *at, node.as_str());
            assert!(found.iter().all(|it| is_primary(it) && it.1.as_str().starts_with("ap")));

            let mut elsewhere: Vec<Partition> = Vec::new();
            for me in ["ap-1", "ap-2"] {
                let found = after_failover(&table(me, None), &table(me, gone.clone()), PARTITIONS);
                assert!(found.iter().all(|(_, node)| node.as_str() == "eu-2"), "{found:?}");
                elsewhere.extend(found.iter().map(|(at, _)| *at));
            }
            elsewhere.sort_unstable();
            assert_eq!(elsewhere, lost, "one node of the other region must compare each partition");
        }
    }

    #[test]
    fn failover_is_counted_once() {
        let healthy = table("eu-2", None);
        let failed = table("eu-2", dead("eu-1"));

        let owned = log_failovers(&healthy, &failed, PARTITIONS);
        assert!(owned > 0);
        assert_eq!(log_failovers(&failed, &failed, PARTITIONS), 0);
    }

    #[test]
    fn no_comparisons_without_failover() {
        assert_eq!(after_failover(&table("eu-2", None), &table("eu-2", None), PARTITIONS), []);
        assert_eq!(after_failover(&table("eu-2", dead("eu-1")), &table("eu-2", None), PARTITIONS), []);
    }
}
