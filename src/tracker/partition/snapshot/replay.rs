//! Decodes the frames of a file into batches that an owner merges in one step each.

use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Layout, SwarmKey, UserV4, UserV6, V4, V6};

use super::context::records;
use crate::partition::merge::Merger;
use crate::partition::record_codec::{AgedRecord, SwarmRecords};
use crate::partition::{Partitions, StoredFamily};

/// Swarms whose cache misses overlap. The entries of a log are in random order.
const PREFETCHED_SWARMS: usize = 64;

/// Number of restored records by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RestoreCounts {
    /// Peers and tombstones added to the store.
    pub kept: u64,
    /// Records that expired since they were written.
    pub expired: u64,
    /// Records rejected by a configured limit, or lost to an unresponsive owner.
    pub rejected: u64,
}

impl std::ops::AddAssign for RestoreCounts {
    fn add_assign(&mut self, other: Self) {
        self.kept += other.kept;
        self.expired += other.expired;
        self.rejected += other.rejected;
    }
}

/// Computes the ages of a file's frames.
#[derive(Clone, Copy)]
pub(super) struct FileClock {
    /// Milliseconds by which the file's latest frame lies in the future, because the clock was set back.
    pub ahead: u64,
}

impl FileClock {
    pub(super) fn new(latest_wall: u64, now: Now) -> Self {
        Self { ahead: latest_wall.saturating_sub(now.wall_millis) }
    }

    /// Seconds since a frame was written, rounded up so that restarts do not extend a peer's life.
    pub(super) fn age(self, wall: u64, now: Now) -> u16 {
        let millis = now.wall_millis.saturating_add(self.ahead).saturating_sub(wall);
        u16::try_from(millis.div_ceil(1_000)).unwrap_or(u16::MAX)
    }
}

/// Decoded entries for one owner, in file order.
#[derive(Default)]
pub(super) struct ReplayBatch {
    v4: Entries<V4>,
    v6: Entries<V6>,
    user_v4: Entries<UserV4>,
    user_v6: Entries<UserV6>,
    entries: usize,
    records: usize,
}

impl ReplayBatch {
    /// Appends an entry that was written `age` seconds ago.
    pub(super) fn push(&mut self, key: SwarmKey, swarm: &SwarmRecords<'_>, age: u16) {
        match swarm.layout {
            Layout::V4 => self.v4.push(key, swarm, age),
            Layout::V6 => self.v6.push(key, swarm, age),
            Layout::UserV4 => self.user_v4.push(key, swarm, age),
            Layout::UserV6 => self.user_v6.push(key, swarm, age),
        }
        self.entries += 1;
        self.records += swarm.len();
    }

    pub(super) fn records(&self) -> usize {
        self.records
    }

    /// Returns the number of entries and records.
    pub(super) fn weight(&self) -> usize {
        self.entries + self.records
    }

    pub(super) fn merge(&self, partitions: &mut Partitions, now: Now) -> RestoreCounts {
        let stored = |partitions: &Partitions| partitions.totals().into_iter().map(records).sum::<u64>();
        let before = stored(partitions);
        let mut counts = self.v4.merge(partitions, now);
        counts += self.v6.merge(partitions, now);
        counts += self.user_v4.merge(partitions, now);
        counts += self.user_v6.merge(partitions, now);
        RestoreCounts { kept: stored(partitions).saturating_sub(before), ..counts }
    }
}

struct Entries<F: AddressFamily> {
    entries: Vec<Entry>,
    records: Vec<AgedRecord<F>>,
}

struct Entry {
    key: SwarmKey,
    completed: u32,
    records: std::ops::Range<usize>,
}

impl<F: AddressFamily> Default for Entries<F> {
    fn default() -> Self {
        Self { entries: Vec::new(), records: Vec::new() }
    }
}

impl<F: StoredFamily> Entries<F> {
    fn push(&mut self, key: SwarmKey, swarm: &SwarmRecords<'_>, age: u16) {
        let start = self.records.len();
        self.records
            .extend(swarm.records::<F>().map(|record| AgedRecord { age: record.age.saturating_add(age), ..record }));
        self.entries.push(Entry { key, completed: swarm.completed, records: start..self.records.len() });
    }

    fn merge(&self, partitions: &mut Partitions, now: Now) -> RestoreCounts {
        let mut counts = RestoreCounts::default();
        for entries in self.entries.chunks(PREFETCHED_SWARMS) {
            let store = F::store(partitions);
            for Entry { key, .. } in entries {
                store.prefetch_swarm(key.hash, &key.info_hash);
            }
            for Entry { key, records, .. } in entries {
                if let [record] = &self.records[records.clone()] {
                    store.prefetch_peers(key.hash, &key.info_hash, record.key, 0);
                }
            }
            let mut merger = Merger::new(partitions, now, 0);
            for Entry { key, completed, records } in entries {
                merger.replay(&key.info_hash, *completed, &self.records[records.clone()]);
            }
            counts += RestoreCounts { kept: 0, expired: merger.counts.expired, rejected: merger.counts.rejected };
        }
        counts
    }
}
