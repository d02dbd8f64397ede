//! Server side of replication and anti-entropy: merges incoming deltas, and gives pulls access to the owners.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::rpc::RejectReason;
use tidings_common::clock::{Clock, Now};
use tidings_swarm::Partition;
use tidings_telemetry::trace::Steps;

use crate::partition::anti_entropy::scan::{LocalCopy, OwnerUnavailable};
use crate::partition::owner::{DeltaAck, DeltaBatch, OwnerMessage, Owners, Partitions};
use crate::partition::record_codec::{self, Malformed, RecordBatch};

/// Returns whether a batch contains records that data residency confines to their region.
pub(crate) fn has_region_local(batch: &[u8]) -> bool {
    record_codec::swarms(batch).map_while(Result::ok).any(|swarm| swarm.has_region_local())
}

/// Validates incoming deltas and splits them into one batch per owner, possibly empty. Nothing is merged if any entry is
/// malformed.
fn split_by_owner(bytes: &[u8], owners: &Owners, count: usize) -> Result<Vec<RecordBatch>, Malformed> {
    let mut by_owner = vec![RecordBatch::default(); count];
    for swarm in record_codec::swarms(bytes) {
        let swarm = swarm?;
        let owner = owners.owner_of(owners.partition(owners.hash(&swarm.info_hash)), count);
        if let Some(batch) = by_owner.get_mut(owner.0) {
            batch.push_swarm(&swarm);
        }
    }
    Ok(by_owner)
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
    let Ok(by_owner) = split_by_owner(bytes, owners, handles.len()) else {
        return done(Err(RejectReason::Malformed));
    };
    let ack = DeltaAck::new(done);
    for (handle, records) in handles.iter().zip(by_owner).filter(|(_, records)| !records.is_empty()) {
        let deltas = DeltaBatch {
            records,
            waited,
            relay: forward,
            steps: steps.map(Steps::fork),
            totals: owners.merged.clone(),
            ack: ack.share(),
        };
        // A batch that is shed fails the acknowledgement.
        let _ = handle.send(OwnerMessage::Deltas(Box::new(deltas)));
    }
}

/// The local copy of a partition, accessed through its owner.
pub(crate) struct OwnedCopy {
    pub partition: Partition,
    pub owners: Arc<Owners>,
    pub clock: Arc<dyn Clock>,
    /// Data residency restricts the records exchanged with the other node.
    pub shareable_only: bool,
}

impl LocalCopy for OwnedCopy {
    fn partition(&self) -> Partition {
        self.partition
    }

    fn shareable_only(&self) -> bool {
        self.shareable_only
    }

    async fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
    ) -> Result<T, OwnerUnavailable> {
        self.owners.visit(self.partition, visit).await.ok_or(OwnerUnavailable)
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    async fn pause(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
