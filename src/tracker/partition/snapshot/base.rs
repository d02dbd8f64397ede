//! Copies all records of a running owner, in steps.

use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Partition, PartitionCount};

use super::log::Frame;
use crate::partition::anti_entropy::scan::{ScanCursor, ScanScope, ScannedSwarm, Visitor};
use crate::partition::{Partitions, map_stores};

/// Maximum records read per step, during which announces wait.
pub(super) const MAX_STEP: usize = 768;

/// The position of a copy. A record that exists throughout the copy is visited exactly once.
#[derive(Clone, Copy, Debug)]
pub(super) struct BaseCursor {
    count: PartitionCount,
    partition: Partition,
    within: ScanCursor,
}

impl BaseCursor {
    pub(super) fn new(count: PartitionCount) -> Self {
        Self { count, partition: Partition(0), within: ScanCursor::START }
    }

    /// Copies up to `budget` records. Also returns the cursor to resume from, or `None` at the end.
    pub(super) fn step(mut self, partitions: &Partitions, now: Now, budget: usize) -> (Frame, Option<Self>) {
        let mut copier = Copier { frame: Frame::new(now), read: 0 };
        while self.count.contains(self.partition) {
            let partition = self.partition;
            if copier.read > budget / 2 {
                return (copier.frame, Some(self));
            }
            if map_stores!(partitions, |store| store.partition_len(partition) > 0).contains(&true) {
                let budget = budget - copier.read;
                let scope = ScanScope { partition, buckets: u64::MAX, budget, shareable_only: false };
                if let Some(within) = self.within.scan(partitions, scope, &mut copier) {
                    return (copier.frame, Some(Self { within, ..self }));
                }
            }
            self.partition = Partition(partition.0 + 1);
            self.within = ScanCursor::START;
        }
        (copier.frame, None)
    }
}

struct Copier {
    frame: Frame,
    read: usize,
}

impl Visitor for Copier {
    fn visit<F: AddressFamily>(&mut self, slice: ScannedSwarm<'_, F>) {
        let second = self.frame.second();
        self.read += slice.records.len().max(1);
        self.frame.batch.push(&slice.info_hash, slice.completed.unwrap_or(0), slice.records, second);
    }
}
