//! Access to the local copy of a partition.

use std::time::Duration;

use tidings_cluster::rpc::RejectReason;
use tidings_common::clock::Now;
use tidings_swarm::Partition;

use super::scan::{ScanCursor, ScanScope, Visitor};
use crate::partition::Partitions;

/// Maximum records read per owner visit, which bounds the delay of announces.
pub const SCAN_STEP: usize = 2_048;

/// The owner of a partition has stopped or does not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("local partition owner is unavailable")]
pub struct OwnerUnavailable;

impl From<OwnerUnavailable> for RejectReason {
    fn from(_: OwnerUnavailable) -> Self {
        Self::Overloaded
    }
}

/// This node's copy of a partition, as seen by one other node.
pub trait LocalCopy: Sync {
    fn partition(&self) -> Partition;

    /// Whether data residency restricts the records exchanged with the other node.
    fn shareable_only(&self) -> bool;

    /// Runs a closure on the partition's owner, with a timeout.
    fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, OwnerUnavailable>> + Send;

    fn now(&self) -> Now;

    fn pause(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Returns the scope of one scan step over the `buckets` bit mask.
    fn scope(&self, buckets: u64) -> ScanScope {
        ScanScope { partition: self.partition(), buckets, budget: SCAN_STEP, shareable_only: self.shareable_only() }
    }
}

/// A visitor that spans several owner visits.
pub(super) trait Reader: Visitor + Send + 'static {
    /// Called before each step.
    fn prepare(&mut self, _partitions: &Partitions, _now: Now) {}

    /// Whether to stop before the end of the scan.
    fn is_full(&self) -> bool {
        false
    }
}

/// Scans from `cursor` until `reader` is full. Returns it with the cursor to resume from, or `None` at the end.
pub(super) async fn read<R: Reader>(
    copy: &impl LocalCopy,
    scope: ScanScope,
    mut cursor: ScanCursor,
    mut reader: R,
) -> Result<(R, Option<ScanCursor>), OwnerUnavailable> {
    loop {
        let step = copy.visit(move |partitions, now| {
            reader.prepare(partitions, now);
            let next = cursor.scan(partitions, scope, &mut reader);
            (reader, next)
        });
        (reader, cursor) = match step.await? {
            (reader, Some(next)) if !reader.is_full() => (reader, next),
            done => return Ok(done),
        };
    }
}
