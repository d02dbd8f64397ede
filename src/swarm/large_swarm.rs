//! The layout of large swarms.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tidings_protocol::{Counts, LocalNetworks};

use super::index::Index;
use super::record::{AddressFamily, Record, Second};
use super::reply::SHARES;
use super::stamp::Role;
use crate::cache;
use crate::partition::KeyedHash;
use crate::quota::SwarmHosts;

/// Records in one dense array, with a section for each [`Role`]. The lengths of the sections are the swarm's counts. A
/// peer that changes its role is swapped across the boundaries in between.
#[derive(Debug)]
pub(crate) struct LargeSwarm<F: AddressFamily> {
    records: Vec<Record<F>>,
    /// Number of records in each section.
    lengths: [u32; 4],
    /// Key to position.
    index: Index,
    /// Created on first use, once there are more than [`HOST_SKETCH_THRESHOLD`] records.
    hosts: Option<Box<SwarmHosts>>,
    /// A key for each address that the swarm has had, until there are more than [`SHARES`].
    few_addresses: Option<Box<[F::Key]>>,
}

/// Up to this size, a host's records are counted by a linear scan.
const HOST_SKETCH_THRESHOLD: usize = 256;
/// Up to this size, an announce loads all records in advance.
const MAX_PREFETCHED: usize = 64;
/// The position of the last section.
const TOMBSTONES: usize = Role::Stopped as usize;

impl<F: AddressFamily> LargeSwarm<F> {
    /// Indexes the records of a small swarm, which are sorted by role.
    pub(crate) fn new(records: Vec<Record<F>>, hash: &KeyedHash) -> Self {
        let mut lengths = [0; 4];
        let mut index = Index::default();
        let hash_of = |at: usize| hash.hash(records[at].key.as_ref());
        for (at, record) in records.iter().enumerate() {
            lengths[record.role() as usize] += 1;
            index.insert(hash_of(at), at, hash_of);
        }
        let mut large = Self { records, lengths, index, hosts: None, few_addresses: Some(Box::default()) };
        for at in 0..large.records.len() {
            large.note_address(large.records[at].key);
        }
        large
    }

    /// All records, tombstones included.
    pub(crate) fn records(&self) -> &[Record<F>] {
        &self.records
    }

    pub(crate) fn get(&self, key: F::Key, hash: &KeyedHash) -> Option<Record<F>> {
        self.find(key, hash).map(|at| self.records[at])
    }

    /// Returns the sketch of hosts and prefixes, unless a scan is cheap. `seed` must be unpredictable to clients.
    pub(crate) fn sketch(&mut self, local: &Arc<LocalNetworks>, seed: u64) -> Option<&SwarmHosts> {
        if self.hosts.is_none() && self.records.len() > HOST_SKETCH_THRESHOLD {
            self.hosts = Some(Box::new(SwarmHosts::new(&self.records, local.clone(), seed)));
        }
        self.hosts.as_deref()
    }

    /// Returns a key for each address in the swarm, and for some that have left, unless there are many.
    pub(crate) fn few_addresses(&self) -> Option<&[F::Key]> {
        self.few_addresses.as_deref()
    }

    /// Returns the records whose key hash is within `range` of the scan order.
    pub(crate) fn records_between(&self, hash: &KeyedHash, range: &RangeInclusive<u32>) -> Vec<Record<F>> {
        let mut records = Vec::new();
        let hash_of = |at: usize| hash.hash(self.records[at].key.as_ref());
        self.index.range(range, u16::MAX, &hash_of, &mut |at, _| records.push(self.records[at]));
        records
    }

    /// Begins to load the index entry of a key, and all records if a reply will read most of their cache lines anyway.
    #[inline]
    pub(crate) fn prefetch(&self, key_hash: u64) {
        self.index.prefetch(key_hash);
        if self.records.len() <= MAX_PREFETCHED {
            cache::load(self.records.as_slice());
        }
    }

    /// Returns the record that probably has a key, without reading it.
    #[inline]
    pub(crate) fn guess(&self, key_hash: u64) -> Option<&Record<F>> {
        self.records.get(self.index.guess(key_hash)?)
    }

    /// Inserts or replaces a record.
    pub(crate) fn put(&mut self, record: Record<F>, hash: &KeyedHash) {
        let to = record.role() as usize;
        if let Some(at) = self.find(record.key, hash) {
            let old = std::mem::replace(&mut self.records[at], record).role();
            self.change_section(at, old as usize, to, hash);
            return;
        }
        let at = self.records.len();
        push(&mut self.records, record);
        if let Some(hosts) = &mut self.hosts {
            hosts.add::<F>(&record.key);
        }
        self.fit_hosts();
        self.note_address(record.key);
        self.lengths[TOMBSTONES] += 1;
        let records = &self.records;
        self.index.insert(hash.hash(record.key.as_ref()), at, |at| hash.hash(records[at].key.as_ref()));
        self.change_section(at, TOMBSTONES, to, hash);
    }

    /// Checks up to `budget` records below position `from` for expiry. Returns the position to resume from.
    pub(crate) fn expire(
        &mut self,
        from: usize,
        budget: usize,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        mut on_remove: impl FnMut(&Record<F>),
    ) -> usize {
        let mut next = from.min(self.records.len());
        // Iterate downwards, because a removal fills the gap from above with a record that was already visited. That
        // record may have expired since, so the position is checked again.
        for _ in 0..budget {
            let Some(at) = next.checked_sub(1) else { break };
            let is_expired = self.records[at].expired(now, ttl);
            if is_expired {
                on_remove(&self.records[at]);
                self.remove(at, hash);
            }
            if !is_expired || at >= self.records.len() {
                next = at;
            }
        }
        if next == 0 {
            self.shrink();
        }
        next
    }

    /// Removes up to `count` records from the end, where removal is cheapest.
    pub(crate) fn remove_last(&mut self, count: usize, hash: &KeyedHash, mut on_remove: impl FnMut(&Record<F>)) {
        for _ in 0..count {
            let Some(record) = self.records.last() else { break };
            on_remove(record);
            self.remove(self.records.len() - 1, hash);
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        let [leechers, partial_seeds, seeders, _] = self.lengths;
        Counts { seeders, leechers: leechers + partial_seeds, partial_seeds, completed: 0 }
    }

    /// Returns the number of records in the sections before `section`.
    pub(crate) fn start_of(&self, section: usize) -> usize {
        self.lengths[..section].iter().sum::<u32>() as usize
    }

    /// Bytes on the heap, without this struct itself.
    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn heap_bytes(&self) -> usize {
        let hosts = self.hosts.as_ref().map_or(0, |hosts| size_of::<SwarmHosts>() + hosts.heap_bytes());
        let addresses = self.few_addresses().map_or(0, size_of_val);
        self.records.capacity() * size_of::<Record<F>>() + self.index.heap_bytes() + hosts + addresses
    }

    fn find(&self, key: F::Key, hash: &KeyedHash) -> Option<usize> {
        self.index.find(hash.hash(key.as_ref()), |at| self.records[at].key == key)
    }

    /// Moves the record at `at` to another section, one boundary at a time. Returns its new position.
    fn change_section(&mut self, mut at: usize, from: usize, to: usize, hash: &KeyedHash) -> usize {
        for section in (to..from).rev() {
            // Move from `section + 1` down into `section`.
            let boundary = self.start_of(section + 1);
            self.swap(at, boundary, hash);
            at = boundary;
            self.lengths[section] += 1;
            self.lengths[section + 1] -= 1;
        }
        for section in from..to {
            let boundary = self.start_of(section + 1);
            self.swap(at, boundary - 1, hash);
            at = boundary - 1;
            self.lengths[section] -= 1;
            self.lengths[section + 1] += 1;
        }
        at
    }

    fn swap(&mut self, a: usize, b: usize, hash: &KeyedHash) {
        if a == b {
            return;
        }
        let [a_hash, b_hash] = [a, b].map(|at| hash.hash(self.records[at].key.as_ref()));
        // Go through an unused position, because the two hashes may be equal.
        let scratch = self.records.len();
        self.index.relocate(a_hash, a, scratch);
        self.index.relocate(b_hash, b, a);
        self.index.relocate(a_hash, scratch, b);
        self.records.swap(a, b);
    }

    fn remove(&mut self, at: usize, hash: &KeyedHash) {
        let role = self.records[at].role();
        if let Some(hosts) = &mut self.hosts {
            hosts.remove::<F>(&self.records[at].key);
        }
        let at = self.change_section(at, role as usize, TOMBSTONES, hash);
        self.swap(at, self.records.len() - 1, hash);
        let records = &self.records;
        let last = records.len() - 1;
        self.index.remove(hash.hash(records[last].key.as_ref()), last, |at| hash.hash(records[at].key.as_ref()));
        self.records.pop();
        self.lengths[TOMBSTONES] -= 1;
    }

    fn note_address(&mut self, key: F::Key) {
        if let Some(keys) = &self.few_addresses
            && !keys.iter().any(|known| F::address(known) == F::address(&key))
        {
            self.few_addresses =
                if keys.len() < SHARES { Some(keys.iter().copied().chain([key]).collect()) } else { None };
        }
    }

    /// Resizes or drops the host sketch to match the swarm's size.
    fn fit_hosts(&mut self) {
        match &mut self.hosts {
            // Half the creation threshold, for hysteresis.
            Some(_) if self.records.len() <= HOST_SKETCH_THRESHOLD / 2 => self.hosts = None,
            Some(hosts) => hosts.fit(&self.records),
            None => {}
        }
    }

    /// Releases excess capacity after an expiry pass.
    fn shrink(&mut self) {
        self.fit_hosts();
        let len = self.records.len();
        if self.records.capacity() > len + len / 8 + 2 {
            self.records.shrink_to(len + len / 16);
        }
    }
}

/// Appends a record, growing capacity by 1/32. Doubling would waste up to half the memory of a large swarm.
pub(crate) fn push<F: AddressFamily>(records: &mut Vec<Record<F>>, record: Record<F>) {
    if records.len() == records.capacity() {
        records.reserve_exact((records.len() / 32).max(1));
    }
    records.push(record);
}
