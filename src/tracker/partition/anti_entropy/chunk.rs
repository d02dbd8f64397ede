//! Encodes selected records of a partition for a pulling node.

use tidings_cluster::rpc::Selection;
use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Record, Second};

use super::copy::Reader;
use super::scan::{ScannedSwarm, Visitor};
use super::sketch::Missing;
use crate::partition::Partitions;
use crate::partition::record_codec::RecordBatch;

/// Soft limit on the size of a chunk in bytes, which the last scan step may exceed.
pub const MAX_CHUNK: usize = 96 << 10;

/// Soft limit on the size of a decoded difference in bytes. Below the RPC frame limit.
const MAX_DIFFERENCE: usize = 3 << 20;

/// Maximum records per entry, and so the granularity at which the puller merges a chunk.
pub(super) const MERGE_STEP: usize = 256;

/// Collects the unexpired records of a selection.
pub struct ChunkWriter {
    pub batch: RecordBatch,
    selection: Selection,
    missing: Option<Missing>,
    now: Second,
    ttl: u16,
}

impl ChunkWriter {
    /// Creates a writer for all of `selection`, or only for its `missing` items.
    pub(super) fn new(selection: Selection, missing: Option<Missing>) -> Self {
        Self { batch: RecordBatch::default(), selection, missing, now: Second::default(), ttl: 0 }
    }

    /// Creates a writer for everything that is alive at `now`.
    pub fn unfiltered(partitions: &Partitions, now: Now) -> Self {
        let mut writer = Self::new(Selection::all(), None);
        writer.prepare(partitions, now);
        writer
    }
}

impl Reader for ChunkWriter {
    fn prepare(&mut self, partitions: &Partitions, now: Now) {
        self.now = Second::new(now.uptime.as_secs());
        self.ttl = partitions.v4.ttl();
    }

    fn is_full(&self) -> bool {
        self.batch.bytes().len() >= if self.missing.is_some() { MAX_DIFFERENCE } else { MAX_CHUNK }
    }
}

impl Visitor for ChunkWriter {
    fn visit<F: AddressFamily>(&mut self, ScannedSwarm { hash, info_hash, completed, records }: ScannedSwarm<'_, F>) {
        let is_missing =
            |key: Option<&F::Key>| self.missing.as_ref().is_none_or(|missing| missing.contains::<F>(hash, key));
        let settled = self.selection.completed.filter(|_| is_missing(None));
        let is_wanted = |record: &&Record<F>| {
            let backs_count = record.stamp.counted() && settled.is_some_and(|settled| !settled.contains(record.stamp));
            let is_selected = || self.selection.contains(record.stamp) && is_missing(Some(&record.key));
            !record.expired(self.now, self.ttl) && (backs_count || is_selected())
        };
        let wanted: Vec<_> = records.iter().filter(is_wanted).copied().collect();
        // The count comes last, because it must not be merged before its records.
        let mut entries = wanted.chunks(MERGE_STEP);
        let last = entries.next_back().unwrap_or_default();
        for records in entries {
            self.batch.push(&info_hash, 0, records, self.now);
        }
        let completed = settled.and(completed).unwrap_or(0);
        if !last.is_empty() || completed > 0 {
            self.batch.push(&info_hash, completed, last, self.now);
        }
    }
}
