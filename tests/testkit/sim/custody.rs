//! Tracks which nodes have which records, so that only evidence excuses a loss.
//!
//! Just before a node crashes, and when it reports a loss at its exit, all nodes take a census of their stores. An
//! announce is excused only if that node had it and no other does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_protocol::{InfoHash, PeerAddr};
use tidings_swarm::{AddressFamily, Partition, Second, Stamp, Store};
use tidings_tracker::partition::anti_entropy::scan::{ScanCursor, ScanScope};
use tidings_tracker::partition::anti_entropy::source::ChunkWriter;
use tidings_tracker::partition::{Owners, merge};
use tidings_tracker::router::SharedRoutes;

use super::World;
use super::node::OWNERS;
use super::oracle::Op;
use super::plan::{self, TTL};

/// How much older than a peer's last announce its record may be, because early renewals are not replicated.
const MAX_RECORD_LAG: Duration = Duration::from_secs(TTL as u64 / 4 + 2);

/// The records of all nodes.
#[derive(Default)]
pub struct Custody {
    /// The running nodes, at the last census.
    memories: BTreeMap<usize, Records>,
    disks: BTreeMap<usize, Disk>,
    /// When the last census began.
    census_at: Uptime,
}

type Records = BTreeMap<(InfoHash, PeerAddr), Version>;

/// One node's record of a peer.
#[derive(Clone, Copy, Debug)]
struct Version {
    stamp: Stamp,
    announced: Uptime,
    /// The node neither holds the partition nor is assigned it, so it may be about to drop the record.
    is_in_transit: bool,
}

/// What a node has saved at its last graceful stop.
struct Disk {
    /// By partition.
    chunks: Vec<Vec<u8>>,
    records: Records,
    written: Uptime,
}

impl Version {
    fn reflects(&self, op: &Op) -> bool {
        self.stamp.role() == op.role() && self.announced + MAX_RECORD_LAG >= op.sent
    }
}

/// Has every running node report its records within the next step.
pub fn begin_census(world: &World) {
    world.custody.lock().census_at = world.now();
    world.census.notify_waiters();
}

/// Reports a node's records at each census.
pub async fn answer_censuses(world: Arc<World>, node: usize, owners: Arc<Owners>, routes: SharedRoutes) {
    loop {
        world.census.notified().await;
        let records = read(&world, &owners, &routes).await;
        world.custody.lock().memories.insert(node, records);
    }
}

async fn read(world: &World, owners: &Owners, routes: &SharedRoutes) -> Records {
    let time = world.now();
    let mut records = Records::new();
    // The first partitions have one owner each.
    for partition in 0..OWNERS as u16 {
        let owned = owners.visit(Partition(partition), move |partitions, now| {
            let second = Second::new(now.uptime.as_secs());
            [versions(&partitions.v4, second, time), versions(&partitions.v6, second, time)].concat()
        });
        records.extend(owned.await.unwrap_or_default());
    }
    let table = &routes.load().table;
    for ((info_hash, _), version) in &mut records {
        let partition = owners.partition(owners.hash(info_hash));
        version.is_in_transit = !table.is_held_here(partition) && !table.is_assigned_here(partition);
    }
    records
}

fn versions<F: AddressFamily>(store: &Store<F>, now: Second, time: Uptime) -> Vec<((InfoHash, PeerAddr), Version)> {
    let mut versions = Vec::new();
    for (info_hash, _, records) in (0..store.len()).filter_map(|at| store.swarm(at)) {
        for record in records.iter().filter(|record| !record.expired(now, TTL)) {
            let announced = time.saturating_sub(Duration::from_secs(record.seen.age(now).into()));
            versions.push((
                (info_hash, F::peer(record.key)),
                Version { stamp: record.stamp, announced, is_in_transit: false },
            ));
        }
    }
    versions
}

/// Writes a stopping node's records to its disk.
pub async fn save(world: &World, node: usize, owners: &Owners, routes: &SharedRoutes) {
    let mut chunks = Vec::new();
    for partition in owners.partitions().iter() {
        let chunk = owners.visit(partition, move |partitions, now| {
            let mut writer = ChunkWriter::unfiltered(partitions, now);
            let scope = ScanScope { partition, buckets: u64::MAX, budget: usize::MAX, shareable_only: false };
            ScanCursor::START.scan(partitions, scope, &mut writer);
            writer.batch.bytes().to_vec()
        });
        chunks.push(chunk.await.expect("the owner is running"));
    }
    let records = read(world, owners, routes).await;
    world.custody.lock().disks.insert(node, Disk { chunks, records, written: world.now() });
}

/// Restores a starting node's records from its disk, if it has one.
pub async fn restore(world: &World, node: usize, owners: &Owners) {
    let saved = world.custody.lock().disks.get(&node).map(|disk| (disk.chunks.clone(), disk.written));
    let Some((chunks, written)) = saved else { return };
    let age = world.now().duration_since(written).as_secs() as u32;
    for (partition, chunk) in owners.partitions().iter().zip(chunks) {
        let merged = owners.visit(partition, move |partitions, now| merge::merge_chunk(&chunk, age, partitions, now));
        merged.await.expect("the owner is running").expect("the chunk is valid");
    }
}

/// Excuses the announces that only `node` had at the last census, or that it may have taken since.
///
/// An announce without a reply may have replaced the record of an acknowledged one, which is then lost together with it.
pub fn excuse_loss(world: &World, node: usize) {
    let mut custody = world.custody.lock();
    let lost = custody.memories.remove(&node).unwrap_or_default();
    let nodes = world.nodes.lock();
    let survivor = |key| {
        let others = nodes.iter().filter(|(other, state)| **other != node && !state.gone);
        let versions = others.filter_map(|(other, state)| {
            if state.running.is_none() {
                return custody.disks.get(other)?.records.get(&key);
            }
            let version = custody.memories.get(other)?.get(&key)?;
            // Whoever is giving up a record may have had its confirmation from the node that is lost.
            (!version.is_in_transit && state.departure.is_none()).then_some(version)
        });
        versions.max_by_key(|version| version.stamp)
    };
    for ((swarm, peer), ops) in &mut world.oracle.lock().ops {
        let key = (plan::info_hash(*swarm), *peer);
        let survivor = survivor(key);
        let mut is_successor_lost = false;
        for op in ops.iter_mut().rev().filter(|op| survivor.is_none_or(|version| !version.reflects(op))) {
            let may_be_new = op.acked.is_none_or(|acked| acked >= custody.census_at);
            let is_lost = lost.get(&key).is_some_and(|version| version.reflects(op));
            op.is_excused |= may_be_new || is_lost || is_successor_lost;
            is_successor_lost = op.acked.is_none() && (is_successor_lost || (is_lost && survivor.is_none()));
        }
    }
}

/// Replaces the disk of a node by an empty one.
pub fn discard_disk(world: &World, node: usize) {
    world.custody.lock().disks.remove(&node);
    world.node(node, |state| state.disk = super::disk::Disk::default());
}

/// Forgets the memory of a node that has exited.
pub fn forget(world: &World, node: usize) {
    world.custody.lock().memories.remove(&node);
}
