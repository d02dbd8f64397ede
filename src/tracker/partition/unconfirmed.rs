//! Tracks the records that this node must hand over before it may drop them.
//!
//! A node drops a partition only after another node has confirmed that it has the records. More can arrive during that
//! handover. Remembering the oldest stamp among them lets the next round cover only the records from then on.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_cluster::rpc::Window;
use tidings_swarm::{Partition, PartitionCount, Stamp};

/// Stands for a partition without unconfirmed records.
const NONE: u64 = u64::MAX;

/// For each partition, the time of the oldest record that was written since its last handover began.
///
/// Owners add to it, and the partition manager takes from it. An owner's mailbox orders the two: a scan that is sent
/// after [`Unconfirmed::take`] sees every write that the returned window covers.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    partitions: PartitionCount,
    oldest_millis: Box<[AtomicU64]>,
}

impl Unconfirmed {
    /// Starts with all records unconfirmed, which includes those that a snapshot restores.
    pub(crate) fn new(partitions: PartitionCount) -> Self {
        Self { partitions, oldest_millis: partitions.iter().map(|_| AtomicU64::new(0)).collect() }
    }

    /// Notes a record of the swarm with the keyed `hash`. Call it even if the store had the record already, because its
    /// sender may now rely on this node.
    #[inline]
    pub(crate) fn add(&self, hash: u64, stamp: Stamp) {
        self.add_since(self.partitions.partition(hash), stamp.time().millis());
    }

    /// Notes all records of a partition from this time on.
    #[inline]
    pub(crate) fn add_since(&self, partition: Partition, millis: u64) {
        let oldest = &self.oldest_millis[partition.index()];
        // Nearly always saves the write.
        if millis < oldest.load(Relaxed) {
            oldest.fetch_min(millis, Relaxed);
        }
    }

    /// Whether a partition may have unconfirmed records.
    pub(crate) fn contains(&self, partition: Partition) -> bool {
        self.oldest_millis[partition.index()].load(Relaxed) != NONE
    }

    /// Returns a window with all unconfirmed records of a partition, and forgets them. It is empty if there are none.
    pub(crate) fn take(&self, partition: Partition) -> Window {
        Window { from: self.oldest_millis[partition.index()].swap(NONE, Relaxed), to: u64::MAX }
    }
}
