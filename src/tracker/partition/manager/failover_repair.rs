//! Failover detection and repair.
//!
//! A dead node may have had deltas from other regions that it had not relayed within its region, and deltas of its own
//! region that it had not sent to the others. It need not have been the primary: it may have answered
//! in place of a slow primary.
//!
//! Invariant: when a holder of a partition dies, the primary in its region (the first candidate there) and the primaries of
//! the other regions compare their copies. No other node needs to act.

use std::collections::BTreeMap;

use tidings_cluster::{NodeId, Region, RoutingTable, TableNode};
use tidings_swarm::{Partition, PartitionCount};
use tidings_telemetry::trace::names;

/// Returns the comparisons, as partition and partner, that a routing change requires of this node.
pub(crate) fn comparisons(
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
        tracing::info_span!(target: names::TARGET, names::span::FAILOVER, tidings.node = %node, tidings.partitions = partitions);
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
    use crate::partition::manager::testing::{self, PARTITIONS, member, newcomer};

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
            let found = comparisons(&before, &table("eu-2", gone.clone()), PARTITIONS);
            assert_eq!(
                found.iter().map(|(at, _)| *at).collect::<Vec<_>>(),
                lost,
                "the new primary must compare all partitions that the node held"
            );
            let is_primary = |(at, node): &(Partition, NodeId)| owned_by(&before, *at, node.as_str());
            assert!(found.iter().all(|it| is_primary(it) && it.1.as_str().starts_with("ap")));

            let mut elsewhere: Vec<Partition> = Vec::new();
            for me in ["ap-1", "ap-2"] {
                let found = comparisons(&table(me, None), &table(me, gone.clone()), PARTITIONS);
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
        assert_eq!(comparisons(&table("eu-2", None), &table("eu-2", None), PARTITIONS), []);
        assert_eq!(comparisons(&table("eu-2", dead("eu-1")), &table("eu-2", None), PARTITIONS), []);
    }
}
