//! Merges records from deltas, chunks and snapshots into an owner's partitions.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_common::clock::Now;
use tidings_common::faults;
use tidings_protocol::InfoHash;
use tidings_swarm::{HlcTime, MAX_SKEW, Record, Role, Second, Stamp};

use crate::partition::record_codec::{AgedRecord, CheckedBatch, Malformed, SwarmRecords};
use crate::partition::{AnyRecord, Partitions, StoredFamily, with_layout};

/// Number of merged records by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MergeCounts {
    /// Records whose peer is now stored, with this or a newer stamp.
    pub kept: u64,
    /// Records older than the peer TTL.
    pub expired: u64,
    /// Records rejected by a configured limit.
    pub rejected: u64,
    /// Records that were inserted or replaced an older record.
    pub changed: u64,
}

impl MergeCounts {
    fn add(&mut self, kept: bool, changed: bool) {
        self.kept += u64::from(kept);
        self.rejected += u64::from(!kept);
        self.changed += u64::from(changed);
    }
}

impl std::ops::AddAssign for MergeCounts {
    fn add_assign(&mut self, other: Self) {
        self.kept += other.kept;
        self.expired += other.expired;
        self.rejected += other.rejected;
        self.changed += other.changed;
    }
}

/// Cumulative number of records received from other nodes.
#[derive(Debug, Default)]
pub struct MergeTotals {
    /// Records that this node lacked.
    pub new: AtomicU64,
    /// Records that were already stored, superseded or expired.
    pub redundant: AtomicU64,
}

impl MergeTotals {
    pub(crate) fn add(&self, counts: &MergeCounts) {
        self.new.fetch_add(counts.changed + counts.rejected, Relaxed);
        self.redundant.fetch_add(counts.kept - counts.changed + counts.expired, Relaxed);
    }
}

/// Merges deltas from another node, counts new completions, and calls `changed` for each record that changed the store.
///
/// `waited` is the age of the batch in seconds, rounded up.
pub fn merge_deltas(
    batch: CheckedBatch<'_>,
    waited: u32,
    partitions: &mut Partitions,
    now: Now,
    mut changed: impl FnMut(&InfoHash, AnyRecord),
) -> MergeCounts {
    let mut merger = Merger::new(partitions, now, waited);
    for swarm in batch.swarms() {
        with_layout!(swarm.layout, F => merger.merge_delta::<F>(&swarm, &mut changed));
    }
    merger.counts
}

/// Counts the results that each of the deltas would have by itself, ignoring limits. Changes no record.
pub(crate) fn preview_deltas(batch: CheckedBatch<'_>, partitions: &mut Partitions, now: Now) -> MergeCounts {
    let mut merger = Merger::new(partitions, now, 0);
    for swarm in batch.swarms() {
        with_layout!(swarm.layout, F => merger.preview::<F>(&swarm));
    }
    merger.counts
}

/// Merges a chunk of another node's copy of a partition. `waited` is its age in seconds.
///
/// # Errors
/// Fails without merging anything if `bytes` is not a valid batch.
pub fn merge_chunk(bytes: &[u8], waited: u32, partitions: &mut Partitions, now: Now) -> Result<MergeCounts, Malformed> {
    let batch = CheckedBatch::new(bytes)?;
    let mut merger = Merger::new(partitions, now, waited);
    for swarm in batch.swarms() {
        let SwarmRecords { info_hash, completed, .. } = &swarm;
        with_layout!(swarm.layout, F => merger.merge_copy::<F>(info_hash, *completed, swarm.records()));
    }
    Ok(merger.counts)
}

/// Merges records into the partitions of an owner, and counts their outcomes.
pub struct Merger<'a> {
    partitions: &'a mut Partitions,
    now: Now,
    /// Seconds since the records' ages were encoded.
    waited: u32,
    /// Oldest possible stamp of a live peer. Ages alone are unreliable: they stop while a virtual machine is paused.
    oldest: HlcTime,
    pub counts: MergeCounts,
}

impl<'a> Merger<'a> {
    pub fn new(partitions: &'a mut Partitions, now: Now, waited: u32) -> Self {
        // A stamp may predate the last announce by a quarter of the TTL (`Record::renewal_due`).
        let max_stamp_age = u64::from(partitions.v4.ttl()) * 1_250 + MAX_SKEW.as_millis() as u64;
        let oldest = HlcTime::from_millis(now.wall_millis.saturating_sub(max_stamp_age));
        Self { partitions, now, waited, oldest, counts: MergeCounts::default() }
    }

    /// Merges records from a chunk, then the swarm's completed count.
    fn merge_copy<F: StoredFamily>(
        &mut self,
        info_hash: &InfoHash,
        completed: u32,
        records: impl Iterator<Item = AgedRecord<F>>,
    ) {
        let second = self.second();
        let mut changed = Vec::new();
        for record in records {
            let Some(record) = self.admit(info_hash, record) else { continue };
            let merged = F::store_mut(self.partitions).merge(*info_hash, record, second);
            self.counts.add(merged.kept, merged.changed);
            if merged.changed && self.partitions.log.is_enabled() {
                changed.push(record);
            }
        }
        self.merge_count::<F>(info_hash, completed, &changed);
    }

    /// Merges a swarm's completed count, and logs it together with the `changed` records.
    fn merge_count<F: StoredFamily>(&mut self, info_hash: &InfoHash, completed: u32, changed: &[Record<F>]) {
        let before = self.completed_for_log::<F>(info_hash);
        F::store_mut(self.partitions).merge_completed(info_hash, completed);
        if let Some(held) = self.completed_for_log::<F>(info_hash)
            && (Some(held) > before || !changed.is_empty())
        {
            self.partitions.log.push(info_hash, held, changed, self.now);
        }
    }

    /// Merges an entry of a snapshot. Entries must be replayed in the order in which they were written.
    pub(crate) fn replay<F: StoredFamily>(&mut self, info_hash: &InfoHash, completed: u32, records: &[AgedRecord<F>]) {
        let second = self.second();
        for saved in records {
            let Some(mut record) = self.admit(info_hash, *saved) else { continue };
            // Its flag would be merged even if the record lost.
            let unflagged = Record { stamp: record.stamp.with_counted(false), ..record };
            if record.stamp != saved.stamp && !F::store(self.partitions).lacks(info_hash, &unflagged, second) {
                // Restamping has put this record before an earlier one of the same peer.
                record.stamp = self.clamp_stamp(saved.stamp, 0);
            }
            let merged = F::store_mut(self.partitions).merge(*info_hash, record, second);
            self.counts.add(merged.kept, merged.changed);
        }
        F::store_mut(self.partitions).merge_completed(info_hash, completed);
    }

    /// Returns a swarm's completed count; `None` if the swarm is unknown or changes are not logged.
    fn completed_for_log<F: StoredFamily>(&self, info_hash: &InfoHash) -> Option<u32> {
        let store = self.partitions.log.is_enabled().then(|| F::store(self.partitions))?;
        store.swarm_of(store.hash(info_hash), info_hash).map(|(completed, _)| completed)
    }

    fn merge_delta<F: StoredFamily>(
        &mut self,
        swarm: &SwarmRecords<'_>,
        changed: &mut impl FnMut(&InfoHash, AnyRecord),
    ) {
        let second = self.second();
        for record in swarm.records::<F>() {
            let Some(record) = self.admit(&swarm.info_hash, record) else { continue };
            let merged = F::store_mut(self.partitions).merge_delta(swarm.info_hash, record, second);
            self.counts.add(merged.kept, merged.changed);
            if merged.changed {
                changed(&swarm.info_hash, F::any(record));
                if let Some(completed) = self.completed_for_log::<F>(&swarm.info_hash) {
                    self.partitions.log.push(&swarm.info_hash, completed, &[record], self.now);
                }
            }
        }
        // Only a handover sends a count.
        if swarm.completed > 0 {
            self.merge_count::<F>(&swarm.info_hash, swarm.completed, &[]);
        }
    }

    fn preview<F: StoredFamily>(&mut self, swarm: &SwarmRecords<'_>) {
        for record in swarm.records::<F>() {
            let Some(record) = self.localize(record) else { continue };
            self.counts.add(true, F::store(self.partitions).lacks(&swarm.info_hash, &record, self.second()));
        }
    }

    fn second(&self) -> Second {
        Second::new(self.now.uptime.as_secs())
    }

    /// Returns a record that is about to be merged, as [`Self::localize`] does, and notes that it is unconfirmed.
    fn admit<F: StoredFamily>(&mut self, info_hash: &InfoHash, record: AgedRecord<F>) -> Option<Record<F>> {
        let record = self.localize(record)?;
        if let Some(unconfirmed) = &self.partitions.unconfirmed {
            unconfirmed.add(F::store(self.partitions).hash(info_hash), record.stamp);
        }
        Some(record)
    }

    /// Converts a record to this node's clocks; `None` if it has expired.
    fn localize<F: StoredFamily>(&mut self, record: AgedRecord<F>) -> Option<Record<F>> {
        let AgedRecord { stamp, age, key } = record;
        // Check the age before converting it to `Second`, which wraps.
        let age = u32::from(age).saturating_add(self.waited);
        let lives = |age: &u16| *age <= F::store(self.partitions).ttl() && stamp.time() >= self.oldest;
        let Some(age) = u16::try_from(age).ok().filter(lives) else {
            self.counts.expired += 1;
            return None;
        };
        if stamp.role() == Role::Stopped && faults::DROP_TOMBSTONES_EARLY.is_on() {
            return None;
        }
        let clamped = self.clamp_stamp(stamp, age);
        Some(Record { stamp: clamped, seen: self.second().minus(age), key })
    }

    /// Returns `stamp`, or a local stamp of the same age if `stamp` is beyond the maximum clock skew.
    ///
    /// This happens if the remote or local clock is wrong, or was wrong at snapshot time. The record is still the
    /// peer's latest and is stored, but a future stamp would override the peer's later announces.
    fn clamp_stamp(&mut self, stamp: Stamp, age: u16) -> Stamp {
        if self.partitions.observe(stamp.time(), self.now).is_ok() {
            return stamp;
        }
        let made = self.partitions.tick(self.now).minus(u64::from(age) * 1_000);
        Stamp::new(made, stamp.role(), stamp.counted()).with_region_local(stamp.is_region_local())
    }
}

#[cfg(test)]
mod tests;
