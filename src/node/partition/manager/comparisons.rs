//! The schedule of anti-entropy: which copies are compared when, and with which node.
//!
//! Regular comparisons take turns over all held partitions; urgent ones follow an event that may have made copies differ.
//!
//! Invariants:
//! * At most one comparison of a partition runs at a time.
//! * An urgent comparison of a partition with a node is made, or dropped only because the node is dead (its return makes it
//!   urgent again) or because one of the two does not hold the partition any more. While a live node does not answer, it waits:
//!   the return of a node that was away for less than a second makes nothing urgent.
//! * Regular comparisons are spread over [`PERIOD`], so that there is never much to do at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::partition::anti_entropy::pull::Pulled;
use crate::partition::replication::Routes;
use tidings_cluster::link::Link;
use tidings_cluster::{NodeId, NodeIndex, PartitionSet, RoutingTable};
use tidings_swarm::Partition;

/// Every partition is compared with one other copy in this time. The holders in its region take turns and, if this node
/// is the leader there, so do the leaders of the other regions.
const PERIOD: Duration = Duration::from_secs(45);
/// The most comparisons at the same time.
const MAX_RUNNING: usize = 4;
/// The same while some are urgent. They spend nearly all of their time waiting for changes to settle.
const MAX_RUNNING_URGENT: usize = 64;
/// The delay after a node can be reached again: what waited in queues comes first.
const AFTER_RECONNECT: Duration = Duration::from_secs(1);
/// The delay after a comparison that failed.
const AFTER_FAILURE: Duration = Duration::from_millis(500);
/// The delay after a death: until then other nodes may not have noticed it.
const AFTER_DEATH: Duration = Duration::from_secs(3);
/// The delay after changes were dropped, or a node can be reached again: digests leave out what is younger than three seconds
/// ([`PullOptions::lag`](crate::partition::anti_entropy::pull::PullOptions)), and so what was dropped or accepted just now.
const AFTER_GAP: Duration = Duration::from_secs(4);

#[derive(Default)]
pub struct Comparisons {
    running: BTreeSet<Partition>,
    /// Nodes to compare everything with.
    nodes: BTreeMap<NodeId, NodeSchedule>,
    /// Those of them that have dropped changes for this node.
    dropped: BTreeSet<NodeId>,
    /// Partitions that become urgent later, with the node to compare with, and when.
    postponed: BTreeMap<(Partition, NodeId), Duration>,
    /// Partitions to be compared with a node as soon as possible.
    urgent: BTreeSet<(Partition, NodeId)>,
    /// The same for live nodes that cannot be reached at the moment.
    unreachable: BTreeSet<(Partition, NodeId)>,
    /// Urgent comparisons that run, and with which node.
    running_urgent: BTreeMap<Partition, NodeId>,
    /// Regular comparisons that run with another region.
    running_cross_region: BTreeSet<Partition>,
    /// Some comparisons fetched what another region had, which the other nodes of this region may still lack.
    compared_cross_region: bool,
    /// In some comparison this node had records that the other one lacked.
    has_more: bool,
    /// When the other nodes were last asked to compare with this one because of that.
    requested: Option<Duration>,
    regular: RegularTurn,
}

/// When everything is compared with a node: the next time, and the last. So another event neither delays the next
/// comparison nor goes without one of its own.
#[derive(Clone, Copy)]
struct NodeSchedule {
    next: Duration,
    last: Duration,
}

#[derive(Default)]
struct RegularTurn {
    /// The partition whose turn is next.
    partition: Partition,
    due: Duration,
    /// How often all partitions had their turn.
    rounds: usize,
}

impl Comparisons {
    /// Schedules a comparison of everything after a node has dropped changes for this one. That node may have accepted
    /// announces for partitions that it does not hold, while it could not reach their holders. Those partitions are compared
    /// with another holder, which was sent the same changes.
    pub fn changes_dropped(&mut self, node: NodeId, now: Duration) {
        self.dropped.insert(node.clone());
        self.schedule_node(node, now + AFTER_GAP);
    }

    /// Schedules a comparison of everything with a node that can be reached again.
    pub fn node_reconnected(&mut self, node: NodeId, now: Duration) {
        // At once for clients, and again for what was accepted just now.
        self.schedule_node(node.clone(), now + AFTER_RECONNECT);
        self.schedule_node(node, now + AFTER_GAP);
    }

    /// The nodes with which urgent comparisons are due or run.
    pub fn partners(&self) -> BTreeSet<&NodeId> {
        let pairs = self.urgent.iter().chain(&self.unreachable).chain(self.postponed.keys()).map(|(_, node)| node);
        pairs.chain(self.nodes.keys()).chain(self.running_urgent.values()).collect()
    }

    fn schedule_node(&mut self, node: NodeId, at: Duration) {
        let schedule = self.nodes.entry(node).or_insert(NodeSchedule { next: at, last: at });
        schedule.next = schedule.next.min(at);
        schedule.last = schedule.last.max(at);
    }

    /// Schedules a comparison with `node` of a partition whose leader in some region has died.
    pub fn leader_died(&mut self, partition: Partition, node: NodeId, now: Duration) {
        self.postponed.insert((partition, node), now + AFTER_DEATH);
    }

    /// Notes that a comparison has ended. `pulled` is `None` if it failed, for example because an owner was overloaded; an
    /// urgent one is then repeated.
    pub fn finished(&mut self, partition: Partition, pulled: Option<&Pulled>, now: Duration) {
        // A handoff is no comparison.
        let compared = self.running.remove(&partition);
        self.has_more |= compared && pulled.is_some_and(|pulled| pulled.in_sync && pulled.buckets_left > 0);
        let found = pulled.is_some_and(|pulled| pulled.buckets_differed > 0);
        self.compared_cross_region |= self.running_cross_region.remove(&partition) && found;
        if let Some(node) = self.running_urgent.remove(&partition)
            && pulled.is_none()
        {
            self.postponed.insert((partition, node), now + AFTER_FAILURE);
        }
    }

    /// Whether the other nodes of this region should now compare with this one: no urgent comparison is left, and some with
    /// other regions may have brought something new. True once for each batch of them.
    pub fn take_cross_region_done(&mut self) -> bool {
        let done = self.urgent.is_empty() && self.running_urgent.is_empty() && self.postponed.is_empty();
        done && std::mem::take(&mut self.compared_cross_region)
    }

    /// Whether the other nodes should compare with this one, which has more than some of them. True at most once per [`PERIOD`]:
    /// a node that is full cannot store more, however often it compares.
    pub fn take_has_more(&mut self, now: Duration) -> bool {
        let due = self.has_more && self.requested.is_none_or(|at| now.saturating_sub(at) >= PERIOD);
        if due {
            (self.has_more, self.requested) = (false, Some(now));
        }
        due
    }

    /// How many urgent comparisons wait.
    pub fn waiting(&self) -> usize {
        self.urgent.len() + self.postponed.len()
    }

    /// The comparisons to start now, each with the link to the other node.
    pub fn start_due(&mut self, routes: &Routes, held: &PartitionSet, now: Duration) -> Vec<(Partition, Arc<Link>)> {
        let mut started = Vec::new();
        self.collect_urgent(routes, held, now);
        self.start_urgent(routes, &mut started);
        self.start_regular(routes, held, now, &mut started);
        started
    }

    /// Makes urgent what is due by now.
    fn collect_urgent(&mut self, routes: &Routes, held: &PartitionSet, now: Duration) {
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

    fn start_urgent(&mut self, routes: &Routes, started: &mut Vec<(Partition, Arc<Link>)>) {
        let table = &routes.table;
        for (partition, node) in std::mem::take(&mut self.urgent) {
            let Some(at) = table.index_of(&node).filter(|at| table.candidates(partition).contains(at)) else {
                continue;
            };
            let Some(peer) = routes.peer(at).filter(|peer| peer.link.is_routable()) else {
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
            started.push((partition, peer.link.clone()));
        }
    }

    fn start_regular(
        &mut self,
        routes: &Routes,
        held: &PartitionSet,
        now: Duration,
        started: &mut Vec<(Partition, Arc<Link>)>,
    ) {
        let count = held.len() as u32;
        while count > 0 && now >= self.regular.due && self.running.len() < MAX_RUNNING {
            self.regular.due = self.regular.due.max(now.saturating_sub(PERIOD)) + PERIOD / count;
            let Some(partition) = self.regular.take_partition(held) else { break };

            let partners = regular_partners(&routes.table, partition);
            // Not all partitions with the same node at once.
            let turn = self.regular.rounds.wrapping_add(partition.index()).checked_rem(partners.len());
            let partner = turn.and_then(|turn| partners.get(turn).copied());
            let peer = partner.and_then(|node| routes.peer(node)).filter(|peer| peer.link.is_routable());
            if let Some(peer) = peer
                && self.running.insert(partition)
            {
                if partner.is_some_and(|node| !routes.table.is_in_own_region(node)) {
                    self.running_cross_region.insert(partition);
                }
                started.push((partition, peer.link.clone()));
            }
        }
    }
}

impl RegularTurn {
    /// The held partition whose turn it is.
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

/// The nodes that this one compares a partition with regularly.
fn regular_partners(table: &RoutingTable, partition: Partition) -> Vec<NodeIndex> {
    let in_region = table.in_region(partition);
    let leads = in_region.first() == Some(&table.me());
    let cross_region = if leads { table.first_in_other_regions(partition) } else { &[] };
    in_region.iter().filter(|node| **node != table.me()).chain(cross_region).copied().collect()
}

/// Another holder of a partition in this region.
fn other_holder(table: &RoutingTable, partition: Partition) -> Option<NodeIndex> {
    table.in_region(partition).iter().copied().find(|node| *node != table.me())
}

/// Whether a partition has to be compared with a node that was cut off: with any holder in this region, and by the leader
/// of this region with the holders in others.
fn is_shared(table: &RoutingTable, partition: Partition, node: &NodeId) -> bool {
    let Some(node) = table.index_of(node) else { return false };
    let in_region = table.in_region(partition);
    let leads = in_region.first() == Some(&table.me());
    in_region.contains(&node) || leads && table.candidates(partition).contains(&node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::manager::testing::{View, member, newcomer};

    /// The partitions whose comparison "eu-1", which holds one, starts in some second.
    fn start(comparisons: &mut Comparisons, view: &View, second: u64) -> Vec<Partition> {
        let held = [Partition(1)].into_iter().collect();
        let started = comparisons.start_due(&view.routes(), &held, Duration::from_secs(second));
        started.into_iter().map(|(partition, _)| partition).collect()
    }

    #[tokio::test]
    async fn an_urgent_comparison_waits_for_a_node_that_does_not_answer_for_a_moment() {
        let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
        view.refresh(Duration::ZERO);
        let mut comparisons = Comparisons::default();
        comparisons.leader_died(Partition(1), "eu-2".into(), Duration::ZERO);
        assert!(start(&mut comparisons, &view, 3).is_empty());
        view.connect().await;
        assert_eq!(start(&mut comparisons, &view, 4), [Partition(1)]);
    }

    #[tokio::test]
    async fn a_partition_is_not_compared_with_a_node_that_has_released_it() {
        let mut view = View::new([member("eu-1"), newcomer("eu-2")]).await;
        view.refresh(Duration::ZERO);
        view.connect().await;
        let mut comparisons = Comparisons::default();
        comparisons.leader_died(Partition(1), "eu-2".into(), Duration::ZERO);
        assert!(start(&mut comparisons, &view, 3).is_empty());
        assert_eq!(comparisons.waiting(), 0);
    }

    #[test]
    fn a_node_that_cannot_take_what_it_lacks_is_not_asked_again_and_again() {
        let mut comparisons = Comparisons::default();
        let more = Pulled { in_sync: true, buckets_left: 1, ..Pulled::default() };
        let asked = (0..450u64).filter(|tenth| {
            let now = Duration::from_millis(100 * tenth) + PERIOD;
            comparisons.running.insert(Partition(1));
            comparisons.finished(Partition(1), Some(&more), now);
            comparisons.take_has_more(now)
        });
        assert_eq!(asked.count(), 1, "within a period");
        assert!(comparisons.take_has_more(3 * PERIOD), "it is not forgotten");
        comparisons.finished(Partition(1), Some(&more), 4 * PERIOD);
        assert!(!comparisons.take_has_more(5 * PERIOD), "a handoff is no comparison");
    }
}
