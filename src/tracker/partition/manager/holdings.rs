//! Lifecycle of the partitions on this node:
//!
//! ```text
//! missing ── start_pulls ──> pulling ── in sync ──> held ── release_surplus ──> dropping ── start_drops ──> dropped
//!    ^ └── no other holder, settled ──────────────────^                            │
//!    └──────── failed: retry ────┘                        assigned again: pulled, with the data that is still there
//! ```
//!
//! Invariants:
//! * A partition is in at most one of `held`, `pulls` and `dropping`; `clearing` is a subset of `dropping`.
//! * A partition that is being cleared is not pulled before its data is gone.
//! * A partition is held only if it was in sync with another holder, or no other holder exists.
//! * A partition is released only when all its assigned nodes hold it. A dead node may return empty or not at all, so
//!   this copy stays until that node leaves the placement. A leaving node does not wait for dead nodes, provided that
//!   a live node has a copy.
//! * A partition is not released while an assigned node may be missing announces that only this node accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_api::Transfer;
use tidings_cluster::link::Link;
use tidings_cluster::{NodeId, NodeIndex, PartitionSet, RoutingTable};
use tidings_config::Replicate;
use tidings_swarm::{Partition, PartitionCount};

use crate::partition::anti_entropy::pull::PullReport;
use crate::partition::replication::Routes;

/// Maximum concurrent pulls.
const MAX_PULLS: usize = 16;
/// Retention of a released partition's data, while other nodes may still route requests here.
const RELEASED_RETENTION: Duration = Duration::from_secs(10);
/// Delay before a failed pull is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
pub(crate) struct Holdings {
    partitions: PartitionCount,
    held: PartitionSet,
    /// The set last advertised by gossip.
    advertised: PartitionSet,
    pulls: BTreeMap<Partition, RunningPull>,
    /// Pulls that ended without success.
    retries: BTreeMap<Partition, Retry>,
    /// Released partitions, and when their data is dropped.
    dropping: BTreeMap<Partition, Duration>,
    /// Subset of `dropping` whose data is being dropped.
    clearing: BTreeSet<Partition>,
    /// Totals since the last completed handoff.
    handoff: Handoff,
}

struct RunningPull {
    began: Duration,
    from: NodeId,
    /// The owner has failed, and with it the records pulled so far.
    lost: bool,
}

struct Retry {
    attempts: u32,
    at: Duration,
}

#[derive(Default)]
struct Handoff {
    partitions: usize,
    records: u64,
    /// This node has records that its sources are missing.
    is_ahead: bool,
}

impl Holdings {
    pub(crate) fn new(partitions: PartitionCount) -> Self {
        Self {
            partitions,
            held: PartitionSet::default(),
            advertised: PartitionSet::default(),
            pulls: BTreeMap::new(),
            retries: BTreeMap::new(),
            dropping: BTreeMap::new(),
            clearing: BTreeSet::new(),
            handoff: Handoff::default(),
        }
    }

    pub(crate) fn held(&self) -> &PartitionSet {
        &self.held
    }

    /// Returns the number of released partitions that still have data.
    pub(crate) fn dropping(&self) -> usize {
        self.dropping.len()
    }

    pub(crate) fn transfers(&self, now: Duration) -> Vec<Transfer> {
        let transfer = |(partition, pull): (&Partition, &RunningPull)| Transfer {
            partition: partition.0,
            from: pull.from.to_string(),
            elapsed_seconds: now.saturating_sub(pull.began).as_secs_f64(),
        };
        self.pulls.iter().map(transfer).collect()
    }

    /// Returns the held set if it changed since the last call, and marks it as advertised.
    pub(crate) fn take_unadvertised(&mut self) -> Option<PartitionSet> {
        if self.held == self.advertised {
            return None;
        }
        self.advertised.clone_from(&self.held);
        Some(self.held.clone())
    }

    pub(crate) fn is_empty_and_advertised(&self) -> bool {
        self.held.is_empty() && self.advertised.is_empty()
    }

    /// Returns the pulls to start for missing partitions, each with the link to its source.
    ///
    /// A partition with no other holder is held immediately if the membership is `settled`.
    pub(crate) fn start_pulls(&mut self, routes: &Routes, settled: bool, now: Duration) -> Vec<(Partition, Arc<Link>)> {
        let table = &routes.table;
        let mut started = Vec::new();
        for partition in self.missing(table) {
            let busy = self.pulls.contains_key(&partition) || self.clearing.contains(&partition);
            if busy || self.retries.get(&partition).is_some_and(|retry| now < retry.at) {
                continue;
            }

            if table.candidates(partition).iter().all(|node| *node == table.me()) {
                if settled {
                    self.hold(partition);
                }
                continue;
            }

            if self.pulls.len() >= MAX_PULLS {
                break;
            }
            if let Some((node, link)) = self.source(routes, partition) {
                self.dropping.remove(&partition);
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
        self.dropping.remove(&partition);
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
    pub(crate) fn pull_ended(&mut self, partition: Partition, pulled: Option<&PullReport>, now: Duration) {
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
        if self.handoff.partitions == 0 || !self.missing(table).is_empty() {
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
            self.held.remove(partition);
        }
    }

    /// Releases unassigned partitions once their assigned nodes no longer need this copy. `may_have_diverged` reports
    /// whether a node may be missing local records.
    pub(crate) fn release_surplus(
        &mut self,
        table: &RoutingTable,
        leaving: bool,
        may_have_diverged: impl Fn(&NodeId) -> bool,
        now: Duration,
    ) {
        let diverged =
            |partition| table.assigned(partition).iter().any(|node| may_have_diverged(&table.node(*node).id));
        let surplus = self.held.iter().filter(|partition| !table.is_assigned_here(*partition));
        let released: Vec<Partition> = surplus
            .filter(|partition| is_handed_over(table, *partition, leaving) && (leaving || !diverged(*partition)))
            .collect();
        for partition in released {
            tracing::debug!(event = "partition_released", %partition, "released partition");
            self.held.remove(partition);
            self.dropping.insert(partition, now + RELEASED_RETENTION);
        }
    }

    /// The released partitions whose data has to be dropped now; each must be followed by [`Holdings::drop_ended`].
    pub(crate) fn start_drops(&mut self, now: Duration) -> Vec<Partition> {
        let due = self.dropping.iter().filter(|(_, at)| now >= **at).map(|(partition, _)| *partition);
        due.filter(|partition| self.clearing.insert(*partition)).collect()
    }

    pub(crate) fn drop_ended(&mut self, partition: Partition) {
        tracing::debug!(event = "partition_dropped", %partition, "dropped data of released partition");
        self.clearing.remove(&partition);
        self.dropping.remove(&partition);
    }
}

/// Returns whether the partition's assigned nodes in this region hold it.
fn is_handed_over(table: &RoutingTable, partition: Partition, leaving: bool) -> bool {
    let assigned = table.assigned(partition);
    let holds = |node: &NodeIndex| table.in_region(partition).contains(node);
    if leaving {
        // Without an assigned node there is none to wait for.
        let is_done = |node: &NodeIndex| holds(node) || !table.node(*node).alive;
        return assigned.is_empty() || assigned.iter().any(holds) && assigned.iter().all(is_done);
    }
    !assigned.is_empty() && assigned.iter().all(holds)
}

#[cfg(test)]
mod tests {
    use tidings_cluster::Member;

    use super::*;
    use crate::partition::manager::testing::{PARTITIONS, View, member, newcomer, table};

    fn dead(id: &str) -> Member {
        Member { alive: false, ..member(id) }
    }

    /// Holdings with all partitions held.
    fn everything() -> Holdings {
        Holdings { held: PartitionSet::all(PARTITIONS), ..Holdings::new(PARTITIONS) }
    }

    /// Whether "eu-1" releases the partitions that are assigned only to others.
    fn releases(leaving: bool, others: impl IntoIterator<Item = Member>) -> bool {
        let table = table("eu-1", [Member { leaving, ..member("eu-1") }].into_iter().chain(others));
        let surplus = PARTITIONS.iter().filter(|partition| !table.is_assigned_here(*partition)).count();
        let mut holdings = everything();
        holdings.release_surplus(&table, leaving, |_| false, Duration::ZERO);
        let released = holdings.dropping();
        assert!(surplus > 0 && [0, surplus].contains(&released), "{released} of {surplus}");
        released > 0
    }

    #[test]
    fn release_waits_for_all_assigned_nodes() {
        assert!(releases(false, [member("eu-2"), member("eu-3")]));
        assert!(!releases(false, [member("eu-2"), newcomer("eu-3")]));
        assert!(!releases(false, [member("eu-2"), dead("eu-3")]), "one copy would be left");
        assert!(!releases(false, [dead("eu-2"), dead("eu-3")]), "no copy would be left");
    }

    #[test]
    fn leaving_node_waits_for_live_holder() {
        assert!(releases(true, [member("eu-2"), member("eu-3")]));
        assert!(releases(true, [member("eu-2"), dead("eu-3")]));
        assert!(!releases(true, [member("eu-2"), newcomer("eu-3")]));
        assert!(!releases(true, [dead("eu-2")]));
        assert!(releases(true, []), "the last node must be able to leave");
    }

    #[test]
    fn release_waits_for_repair_after_outage() {
        let table = table("eu-1", ["eu-1", "eu-2", "eu-3"].map(member));
        let mut holdings = everything();
        holdings.release_surplus(&table, false, |node| node.as_str() == "eu-3", Duration::ZERO);
        assert_eq!(holdings.held, PartitionSet::all(PARTITIONS));
        holdings.release_surplus(&table, false, |_| false, Duration::ZERO);
        assert!(holdings.dropping() > 0);
    }

    #[test]
    fn pull_is_repeated_if_its_owner_failed() {
        let mut holdings = Holdings::new(PARTITIONS);
        let partitions = [Partition(0), Partition(1)];
        let running = || RunningPull { began: Duration::ZERO, from: "eu-2".into(), lost: false };
        holdings.pulls.extend(partitions.map(|partition| (partition, running())));
        holdings.lose(|partition| partition == Partition(1));
        for partition in partitions {
            holdings.pull_ended(partition, Some(&PullReport::default()), Duration::ZERO);
        }
        assert_eq!(holdings.held.iter().collect::<Vec<_>>(), [Partition(0)]);
    }

    #[tokio::test]
    async fn pulls_prefer_own_region() {
        for (holder, from) in [(member("eu-1"), "eu-1"), (newcomer("eu-1"), "us-1")] {
            let mut view = View::new([newcomer("eu-2"), holder, member("us-1")]).await;
            view.refresh(Duration::ZERO);
            view.connect().await;

            let mut holdings = Holdings::new(PARTITIONS);
            // The first attempt failed.
            let retry = |partition| (partition, Retry { attempts: 1, at: Duration::ZERO });
            holdings.retries = PARTITIONS.iter().map(retry).collect();
            let pulls = holdings.start_pulls(&view.routes(), true, Duration::ZERO);
            assert!(!pulls.is_empty() && pulls.iter().all(|(_, link)| link.target().id.as_str() == from));
        }
    }
}
