//! Server side of replication and anti-entropy: merges incoming deltas, and serves digests and chunks.

use std::sync::Arc;

use parking_lot::Mutex;
use tidings_cluster::rpc::RejectReason;
use tidings_common::telemetry::trace::Steps;
use tidings_common::telemetry::trace::names::span;
use tidings_protocol::InfoHash;
use tidings_swarm::Partition;

use crate::partition::anti_entropy::chunk::{self, Chunk};
use crate::partition::anti_entropy::digest::{DigestWalk, Window};
use crate::partition::anti_entropy::scan::ScanScope;
use crate::partition::merge::{self, AnyRecord};
use crate::partition::owner::{OwnerMessage, Owners, Partitions};
use crate::partition::record_codec::{self, Malformed, RecordBatch};
use crate::partition::replication::{Cause, RecordChange};

/// Returns whether a batch contains records that data residency confines to their region.
pub(crate) fn has_region_local(batch: &[u8]) -> bool {
    record_codec::swarms(batch).map_while(Result::ok).any(|swarm| swarm.has_region_local())
}

/// Incoming deltas, validated and split by owner in one pass. Nothing is merged if any entry is malformed.
struct ParsedDeltas {
    /// One batch per owner, possibly empty.
    by_owner: Vec<RecordBatch>,
}

impl ParsedDeltas {
    fn parse(bytes: &[u8], owners: &Owners, count: usize) -> Result<Self, Malformed> {
        let mut by_owner = vec![RecordBatch::default(); count];
        for swarm in record_codec::swarms(bytes) {
            let swarm = swarm?;
            let owner = owners.owner_of(owners.partition(owners.hash(&swarm.info_hash)), count);
            if let Some(batch) = by_owner.get_mut(owner.0) {
                batch.push_swarm(&swarm);
            }
        }
        Ok(Self { by_owner })
    }
}

/// Merges deltas from another node, and calls `done` once every owner has merged or shed its share.
///
/// If `forward` is set, the deltas come from another region, and records that change the store are relayed within this
/// region. `steps` records the merge in the batch's trace.
pub(crate) fn merge_deltas(
    owners: &Owners,
    forward: bool,
    waited: u32,
    bytes: &[u8],
    steps: Option<&Steps>,
    done: impl FnOnce(Result<(), RejectReason>) + Send + 'static,
) {
    let handles = owners.load();
    let Ok(ParsedDeltas { by_owner }) = ParsedDeltas::parse(bytes, owners, handles.len()) else {
        return done(Err(RejectReason::Malformed));
    };
    let running = by_owner.iter().filter(|batch| !batch.is_empty()).count();
    if running == 0 {
        return done(Ok(()));
    }

    let pending = Arc::new(Mutex::new(PendingMerges { running, rejected: false, done: Some(done) }));
    for (handle, batch) in handles.iter().zip(by_owner).filter(|(_, batch)| !batch.is_empty()) {
        let (merged, hash, steps) = (pending.clone(), owners.hasher(), steps.map(Steps::fork));
        let merge = OwnerMessage::Visit(Box::new(move |partitions, now| {
            let mut changed = Vec::new();
            let mut steps = steps;
            if let Some(steps) = &mut steps {
                steps.restart();
            }
            merge::merge_deltas(batch.checked(), waited, partitions, now, |info_hash, record| {
                if forward {
                    changed.push((*info_hash, record));
                }
            });

            let context = steps.map(|mut steps| steps.step(span::MERGE));
            for (info_hash, record) in changed {
                let hash = hash.info_hash(&info_hash);
                relay(partitions, hash, info_hash, record);
                if let Some(context) = context {
                    partitions.changes.causes.push(Cause { hash, context, forwarded: true });
                }
            }
            PendingMerges::ended(&merged, true);
        }));
        if handle.send(merge).is_err() {
            PendingMerges::ended(&pending, false);
        }
    }
}

/// Queues a record from another region for this region's replicas.
fn relay(partitions: &mut Partitions, hash: u64, info_hash: InfoHash, record: AnyRecord) {
    match record {
        AnyRecord::V4(record) => partitions.changes.v4.push(RecordChange { hash, info_hash, record, forwarded: true }),
        AnyRecord::V6(record) => partitions.changes.v6.push(RecordChange { hash, info_hash, record, forwarded: true }),
    }
}

/// Tracks the owners that are still merging their share of a request.
struct PendingMerges<F> {
    running: usize,
    rejected: bool,
    done: Option<F>,
}

impl<F: FnOnce(Result<(), RejectReason>)> PendingMerges<F> {
    fn ended(pending: &Mutex<Self>, merged: bool) {
        let mut it = pending.lock();
        it.running -= 1;
        it.rejected |= !merged;
        let result = if it.rejected { Err(RejectReason::Overloaded) } else { Ok(()) };
        let done = if it.running == 0 { it.done.take() } else { None };
        drop(it);
        if let Some(done) = done {
            done(result);
        }
    }
}

/// Computes a partition's digest, optionally without records confined to their region. Returns `None` if the owner is
/// unavailable.
pub(crate) async fn digest(
    owners: &Owners,
    partition: Partition,
    window: Window,
    shareable_only: bool,
) -> Option<Vec<u64>> {
    let mut walk = DigestWalk::new(partition, window).shareable_only(shareable_only);
    loop {
        let step = owners.visit(partition, move |partitions, now| {
            let done = walk.step(partitions, now, DigestWalk::STEP);
            (walk, done)
        });
        let (walked, done) = step.await?;
        if done {
            return Some(walked.digest().to_vec());
        }
        walk = walked;
    }
}

/// Encodes the chunk at `cursor`, restricted to the `buckets` bitmask.
pub(crate) async fn chunk(
    owners: &Owners,
    partition: Partition,
    buckets: u64,
    cursor: Vec<u8>,
    shareable_only: bool,
) -> Result<Chunk, RejectReason> {
    let scope = ScanScope { partition, buckets, budget: chunk::MAX_CHUNK, shareable_only };
    let chunk = owners.visit(partition, move |partitions, now| chunk::chunk(partitions, now, &cursor, scope));
    chunk.await.ok_or(RejectReason::Overloaded)?.map_err(|_| RejectReason::Malformed)
}
