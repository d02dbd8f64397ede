//! Scanning and dropping single partitions of a store.

use std::ops::RangeInclusive;

use tidings_protocol::InfoHash;

use super::Store;
use crate::index::{Index, scan_order};
use crate::record::{AddressFamily, Record};
use crate::{Digest, Partition};

/// Maximum records dropped from a swarm per step. Each one costs an update of the host sketch.
const MAX_DROPPED_PER_STEP: usize = 8192;

impl<F: AddressFamily> Store<F> {
    /// Returns the number of swarms in a partition.
    pub fn partition_len(&self, partition: Partition) -> usize {
        self.indexes.get(partition.index()).map_or(0, Index::len)
    }

    /// Returns the digest of a partition, or `None` unless digests are [enabled](Store::enable_digests).
    pub fn digest(&self, partition: Partition) -> Option<&Digest> {
        self.digests.get(partition.index())
    }

    /// Returns the digest of a partition for [scrubbing](Digest::begin_scrub).
    pub fn digest_mut(&mut self, partition: Partition) -> Option<&mut Digest> {
        self.digests.get_mut(partition.index())
    }

    /// Returns the swarms of a partition whose keyed hash is within `range` of [`scan_order`] and whose stripe (the top
    /// four hash bits) is set in the `stripes` mask. Sorted by scan order, then info hash.
    pub fn swarms_between(
        &self,
        partition: Partition,
        range: &RangeInclusive<u32>,
        stripes: u16,
    ) -> Vec<(u64, InfoHash)> {
        let mut swarms = Vec::new();
        if let Some(index) = self.indexes.get(partition.index()) {
            let hash_of = |at: usize| self.hash.info_hash(&self.swarms[at].info_hash);
            index.range(range, stripes, &hash_of, &mut |at, hash| swarms.push((hash, self.swarms[at].info_hash)));
        }
        swarms.sort_unstable_by_key(|(hash, info_hash)| (scan_order(*hash), *info_hash));
        swarms
    }

    /// Returns, in arbitrary order, the records of a swarm whose key hash is within `range` of [`scan_order`].
    pub fn records_between(&self, hash: u64, info_hash: &InfoHash, range: &RangeInclusive<u32>) -> Vec<Record<F>> {
        let Some(at) = self.find(hash, info_hash) else { return Vec::new() };
        self.swarms[at].peers.records_between(&self.hash, range)
    }

    /// Returns a swarm's completed count and records.
    pub fn swarm_of(&self, hash: u64, info_hash: &InfoHash) -> Option<(u32, &[Record<F>])> {
        let at = self.find(hash, info_hash)?;
        Some((self.swarms[at].completed, self.swarms[at].peers.records()))
    }

    /// Computes the keyed hash that determines a swarm's partition.
    pub fn hash(&self, info_hash: &InfoHash) -> u64 {
        self.hash.info_hash(info_hash)
    }

    /// Removes up to `budget` swarms of a partition, or part of one large swarm, and releases their quota. Returns true
    /// once the partition is empty.
    pub fn drop_partition_step(&mut self, partition: Partition, budget: usize) -> bool {
        let Some(index) = self.indexes.get(partition.index()) else { return true };
        let mut positions = Vec::new();
        index.any_positions(budget.max(1), &mut positions);
        // Removals invalidate positions, so resolve them to info hashes first.
        let swarms: Vec<InfoHash> = positions.into_iter().map(|at| self.swarms[at].info_hash).collect();
        for info_hash in swarms {
            let hash = self.hash.info_hash(&info_hash);
            if let Some(at) = self.find(hash, &info_hash) {
                if !self.release_records(hash, at) {
                    return false;
                }
                self.remove(at);
            }
        }
        self.partition_len(partition) == 0
    }

    /// Subtracts a swarm's records from the totals, the quota and the digest, ahead of its removal. For a very large
    /// swarm, removes only one step's worth and returns false.
    pub(super) fn release_records(&mut self, hash: u64, at: usize) -> bool {
        let partition = self.partition(hash);
        let mut release = |record: &Record<F>| {
            *self.totals.role(record.role()) -= 1;
            self.quota.remove(std::slice::from_ref(record));
            if let Some(digest) = self.digests.get_mut(partition) {
                digest.remove(hash, record);
            }
        };
        let peers = &mut self.swarms[at].peers;
        if peers.records().len() > MAX_DROPPED_PER_STEP {
            peers.remove_last(MAX_DROPPED_PER_STEP, &self.hash, release);
            return false;
        }
        for record in peers.records() {
            release(record);
        }
        true
    }
}
