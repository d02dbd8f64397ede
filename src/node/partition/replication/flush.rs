//! Sorts an owner's changes by the nodes that need them, and queues them as batches.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::ack::{OnAck, PendingAck};
use super::changes::{Cause, Change, Changes, CrossRegion};
use super::routes::{Peer, Routes, SharedRoutes};
use crate::partition::record_codec::RecordBatch;
use tidings_cluster::{NodeIndex, RoutingTable};
use tidings_common::clock::Now;
use tidings_common::config::Ack;
use tidings_common::faults;
use tidings_swarm::{AddressFamily, Partition, PartitionCount, Second};

/// Ticks of an owner between two batches to other regions: with ticks of 20 ms, 100 ms.
const CROSS_REGION_TICKS: u32 = 5;
/// A batch is sent once it has this many bytes. Far below the limit of a request between nodes (1 MiB), as the last
/// record may exceed it.
const BATCH_BYTES: usize = 128 << 10;

/// Queues changes for the nodes that hold their partitions.
pub struct Replication {
    routes: SharedRoutes,
    partitions: PartitionCount,
    ack: Ack,
    /// Records queued for nodes of this region, since the start.
    pub records: AtomicU64,
    /// Records queued for nodes of other regions, since the start.
    pub cross_region_records: AtomicU64,
}

/// The batches of one flush for the nodes of this region, by node.
struct OutgoingDeltas<'a> {
    routes: &'a Routes,
    batches: Vec<Vec<RecordBatch>>,
}

impl OutgoingDeltas<'_> {
    fn batch(&mut self, node: NodeIndex) -> &mut RecordBatch {
        let batches = &mut self.batches[node.index()];
        if batches.last().is_none_or(|batch| batch.bytes().len() >= BATCH_BYTES) {
            batches.push(RecordBatch::default());
        }
        let last = batches.len() - 1;
        &mut batches[last]
    }
}

impl Replication {
    /// Replicates by these routes.
    pub fn new(routes: SharedRoutes, partitions: PartitionCount, ack: Ack) -> Self {
        Self { routes, partitions, ack, records: AtomicU64::new(0), cross_region_records: AtomicU64::new(0) }
    }

    /// Whether replies may have to wait for replicas.
    pub fn waits(&self) -> bool {
        self.ack == Ack::Replica && !self.routes.load().table.is_alone()
    }

    /// Whether this is an edge node whose changes are sent to no other node: all that held partitions have been away for so long
    /// that they no longer count for placement.
    pub fn is_stranded(&self) -> bool {
        let table = &self.routes.load().table;
        // A region that has nodes for one partition has some for each.
        let partition = Partition(0);
        table.nodes().get(table.me().index()).is_some_and(|me| me.is_edge)
            && table.replicas(partition).is_empty()
            && table.first_in_other_regions(partition).iter().all(|node| table.is_across_border(*node))
    }

    /// The replica that has to acknowledge a change before its reply may leave: the first that can be reached, preferably
    /// one that holds the partition. A replica that has yet to pull it could not answer for it if this node died.
    pub fn replica_to_wait_for(&self, hash: u64) -> Option<NodeIndex> {
        if self.ack == Ack::Owner {
            return None;
        }
        let routes = self.routes.load();
        let mut replicas = holders_first(&routes.table, self.partitions.partition(hash));
        replicas.find(|node| routes.peer(*node).is_some_and(|peer| peer.link.is_routable()))
    }

    /// Queues what has changed for the replicas. `on_ack` returns what is to be called once a replica has all of it. To be
    /// called at every tick, too.
    pub fn flush(
        &self,
        changes: &mut Changes,
        cross_region: &mut CrossRegion,
        now: Now,
        mut on_ack: impl FnMut(NodeIndex) -> Option<OnAck>,
    ) {
        let routes = self.routes.load();
        if routes.table.is_alone() {
            changes.v4.clear();
            changes.v6.clear();
            changes.causes.clear();
            cross_region.batches.clear();
            return;
        }
        let batches = routes.table.indexes().map(|_| Vec::new()).collect();
        let mut out = OutgoingDeltas { routes: &routes, batches };
        self.sort(&mut changes.v4, &mut out, cross_region, now);
        self.sort(&mut changes.v6, &mut out, cross_region, now);
        self.sort_causes(&mut changes.causes, &mut out, cross_region);

        for (node, batches) in routes.table.indexes().zip(out.batches).filter(|(_, batches)| !batches.is_empty()) {
            let Some(peer) = routes.peer(node) else { continue };
            let ack = on_ack(node).map(PendingAck::new);
            for batch in batches {
                self.records.fetch_add(batch.records as u64, Relaxed);
                peer.queue.push(batch, false, now.uptime, ack.clone());
            }
        }
    }

    /// Queues what has been gathered for other regions, if it is time. To be called at every tick.
    pub fn flush_cross_region(&self, cross_region: &mut CrossRegion, now: Now) {
        cross_region.ticks += 1;
        if cross_region.ticks < CROSS_REGION_TICKS || cross_region.batches.is_empty() {
            return;
        }
        cross_region.ticks = 0;
        let routes = self.routes.load();
        for (id, batch) in std::mem::take(&mut cross_region.batches) {
            let Some(peer) = routes.table.index_of(&id).and_then(|node| routes.peer(node)) else { continue };
            self.push_cross_region(peer, batch, now.uptime);
        }
    }

    fn push_cross_region(&self, peer: &Peer, batch: RecordBatch, now: std::time::Duration) {
        self.cross_region_records.fetch_add(batch.records as u64, Relaxed);
        peer.queue.push(batch, true, now, None);
    }

    fn sort<F: AddressFamily>(
        &self,
        changes: &mut Vec<Change<F>>,
        out: &mut OutgoingDeltas<'_>,
        cross_region: &mut CrossRegion,
        now: Now,
    ) {
        let (routes, second) = (out.routes, Second::new(now.uptime.as_secs()));
        for Change { hash, info_hash, record, forwarded } in changes.drain(..) {
            let partition = self.partitions.partition(hash);
            for &node in routes.table.replicas(partition) {
                out.batch(node).push_one(&info_hash, &record, second);
            }
            if forwarded || record.stamp.stays() && !faults::SHARE_STAYING.is_on() {
                continue;
            }
            for &node in routes.table.first_in_other_regions(partition) {
                let id = &routes.table.node(node).id;
                let Some(batch) = cross_region.batches.get_mut(id) else {
                    cross_region.batches.entry(id.clone()).or_default().push_one(&info_hash, &record, second);
                    continue;
                };
                batch.push_one(&info_hash, &record, second);
                if batch.bytes().len() >= BATCH_BYTES
                    && let Some(peer) = routes.peer(node)
                {
                    self.push_cross_region(peer, std::mem::take(batch), now.uptime);
                }
            }
        }
    }

    /// Notes the spans of traced changes on one of the batches that carry them.
    fn sort_causes(&self, causes: &mut Vec<Cause>, out: &mut OutgoingDeltas<'_>, cross_region: &mut CrossRegion) {
        let routes = out.routes;
        for Cause { hash, context, forwarded } in causes.drain(..) {
            let partition = self.partitions.partition(hash);
            for &node in routes.table.replicas(partition) {
                if let Some(batch) = out.batches[node.index()].last_mut() {
                    batch.caused_by(context);
                }
            }
            for &node in routes.table.first_in_other_regions(partition).iter().filter(|_| !forwarded) {
                if let Some(batch) = cross_region.batches.get_mut(&routes.table.node(node).id) {
                    batch.caused_by(context);
                }
            }
        }
    }
}

/// The replicas of a partition, those that hold it first.
fn holders_first(table: &RoutingTable, partition: Partition) -> impl Iterator<Item = NodeIndex> {
    let holders = table.in_region(partition).iter().filter(|node| **node != table.me());
    holders.chain(table.replicas(partition)).copied()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arc_swap::ArcSwap;

    use super::*;
    use tidings_cluster::{Member, Members, PartitionSet, Placement, StableMembership};
    use tidings_common::config::Replicate;
    use tidings_protocol::{InfoHash, PeerAddr};
    use tidings_swarm::{HlcTime, Record, Role, Stamp, V4};

    const PARTITIONS: PartitionCount = PartitionCount::new(4);

    fn member(id: &str) -> Member {
        Member { held: PartitionSet::all(PARTITIONS), ..Member::example(id) }
    }

    /// As eu-1 sees these members.
    fn table(members: Vec<Member>, copies: u8) -> RoutingTable {
        table_without(members, copies, &[])
    }

    /// The same if some of them no longer count for placement.
    fn table_without(members: Vec<Member>, copies: u8, gone: &[&str]) -> RoutingTable {
        let counting = members.iter().filter(|member| !gone.contains(&member.id.as_str())).cloned().collect();
        let mut stability = StableMembership::new(std::time::Duration::from_secs(60));
        let placed = stability.update(Default::default(), &Members(counting));
        let placement = Placement::compute(&placed, PARTITIONS, copies);
        RoutingTable::build(&"eu-1".into(), &Members(members), &placement, PARTITIONS)
    }

    fn routes() -> Routes {
        Routes::new(table(["ap-1", "eu-1", "eu-2"].map(member).into(), 2), vec![None, None, None])
    }

    #[test]
    fn a_reply_waits_for_a_holder_rather_than_for_a_node_that_joins() {
        // The node that joins is a replica without a copy.
        for joining in ["eu-2", "eu-3"] {
            let mut members = ["eu-1", "eu-2", "eu-3"].map(member);
            for member in members.iter_mut().filter(|member| member.id.as_str() == joining) {
                member.held = PartitionSet::default();
            }
            let table = table(members.into(), 3);
            for partition in PARTITIONS.iter() {
                let order = holders_first(&table, partition).map(|node| table.node(node).id.clone());
                let order: Vec<_> = order.collect();
                assert_ne!(order[0].as_str(), joining);
                assert!(order.iter().any(|node| node.as_str() == joining), "better than none");
                assert!(order.iter().all(|node| node.as_str() != "eu-1"));
            }
        }
    }

    #[test]
    fn an_edge_node_is_stranded_once_no_other_node_counts_for_placement() {
        let is_stranded = |weight: u16, replicate: Replicate, gone: &[&str]| {
            let me = Member { weight, held: PartitionSet::default(), ..member("eu-1") };
            let others = ["eu-2", "us-1"].map(|id| Member { alive: false, ..member(id) });
            let members = [me].into_iter().chain(others).map(|member| Member { replicate, ..member }).collect();
            let routes = Routes::new(table_without(members, 2, gone), vec![None, None, None]);
            Replication::new(Arc::new(ArcSwap::from_pointee(routes)), PARTITIONS, Ack::Owner).is_stranded()
        };
        assert!(!is_stranded(0, Replicate::Full, &[]), "changes wait for the dead");
        assert!(!is_stranded(0, Replicate::Full, &["eu-2"]), "the other region gets them");
        assert!(is_stranded(0, Replicate::Full, &["eu-2", "us-1"]));
        assert!(is_stranded(0, Replicate::Counts, &["eu-2"]), "they stay in their region");
        assert!(!is_stranded(1, Replicate::Full, &["eu-2", "us-1"]), "it holds all partitions itself");
    }

    #[test]
    fn a_large_flush_is_split_into_batches_that_a_request_can_carry() {
        let routes = routes();
        let replication = Replication::new(Arc::new(ArcSwap::from_pointee(self::routes())), PARTITIONS, Ack::Owner);
        let change = |number: u32| {
            let key = V4::key(PeerAddr::new(number.to_be_bytes().into(), 1)).unwrap();
            let mut info_hash = InfoHash([0; 20]);
            info_hash.0[..4].copy_from_slice(&number.to_be_bytes());
            let stamp = Stamp::new(HlcTime::from_millis(1), Role::Seeder, false);
            let record = Record { stamp, seen: Second::new(0), key };
            Change { hash: number.into(), info_hash, record, forwarded: true }
        };
        let mut changes: Vec<Change<V4>> = (1 << 24..(1 << 24) + 100_000).map(change).collect();
        let mut out = OutgoingDeltas { routes: &routes, batches: routes.table.indexes().map(|_| Vec::new()).collect() };
        replication.sort(&mut changes, &mut out, &mut CrossRegion::default(), Now::default());

        let replica = &out.batches[routes.table.index_of(&"eu-2".into()).unwrap().index()];
        assert_eq!(replica.iter().map(|batch| batch.records).sum::<usize>(), 100_000);
        // A batch exceeds the limit by at most one record with its head.
        assert!(replica.iter().all(|batch| batch.bytes().len() < BATCH_BYTES + 64));
    }
}
