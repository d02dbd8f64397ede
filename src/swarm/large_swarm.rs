//! The layout of large swarms.

use std::hint::black_box;
use std::ops::RangeInclusive;
use std::slice;
use std::sync::Arc;

use tidings_protocol::{Counts, LocalNetworks};

use super::fair_reply::SHARES;
use super::hash::KeyedHash;
use super::index::Index;
use super::peers::PeerSelection;
use super::quota_key::SwarmHosts;
use super::record::{AddressFamily, Record, Second};
use super::stamp::Role;

/// Records in one dense array, grouped by class: leechers, uploaders (seeders and partial seeds), tombstones. Random
/// selection reads a window of one class, and the class lengths are the swarm's counts. A peer that changes class is
/// swapped across one or two class boundaries.
#[derive(Debug)]
pub(crate) struct LargeSwarm<F: AddressFamily> {
    records: Vec<Record<F>>,
    /// Number of records in each class, in this order.
    lengths: [u32; 3],
    /// Partial seeds among the uploaders.
    partial_seeds: u32,
    /// Key to position.
    index: Index,
    /// Created on first use, once there are more than [`HOST_SKETCH_THRESHOLD`] records.
    hosts: Option<Box<SwarmHosts>>,
    /// A key for each address that the swarm has had, until there are more than [`SHARES`].
    few_addresses: Option<Box<[F::Key]>>,
}

/// Up to this size, a host's records are counted by a linear scan.
const HOST_SKETCH_THRESHOLD: usize = 256;
/// Maximum ineligible records (expired, or the requester) that a selection skips per class.
pub(crate) const MAX_SKIPPED: usize = 1024;
/// Records per class that are checked for expiry after a selection hits [`MAX_SKIPPED`].
const EAGER_EXPIRY_BUDGET: usize = 8;

/// Positions of the classes in a swarm.
const LEECHERS: usize = 0;
const UPLOADERS: usize = 1;
const TOMBSTONES: usize = 2;

/// Returns the position of a role's class in a swarm.
pub(crate) fn class(role: Role) -> usize {
    match role {
        Role::Leecher => LEECHERS,
        Role::PartialSeed | Role::Seeder => UPLOADERS,
        Role::Stopped => TOMBSTONES,
    }
}

impl<F: AddressFamily> LargeSwarm<F> {
    /// Sorts and indexes the records of a small swarm.
    pub(crate) fn new(mut records: Vec<Record<F>>, hash: &KeyedHash) -> Self {
        records.sort_by_key(|record| class(record.role()));
        let mut lengths = [0; 3];
        let mut partial_seeds = 0;
        let mut index = Index::default();
        let hash_of = |at: usize| hash.hash(records[at].key.as_ref());
        for (at, record) in records.iter().enumerate() {
            lengths[class(record.role())] += 1;
            partial_seeds += u32::from(record.role() == Role::PartialSeed);
            index.insert(hash_of(at), at, hash_of);
        }
        let mut large =
            Self { records, lengths, partial_seeds, index, hosts: None, few_addresses: Some(Box::default()) };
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

    /// Loads the peer's record and the start of both selection windows into the cache.
    pub(crate) fn prefetch(&self, key: F::Key, hash: &KeyedHash, random: u64) {
        let (leechers, uploaders) = self.live();
        black_box((
            leechers.get(start(leechers.len(), for_leechers(random))).map(|record| record.seen),
            uploaders.get(start(uploaders.len(), for_uploaders(random))).map(|record| record.seen),
        ));
        black_box(self.find(key, hash).map(|at| self.records[at].stamp));
    }

    /// Inserts or replaces a record.
    pub(crate) fn put(&mut self, record: Record<F>, hash: &KeyedHash) {
        let to = class(record.role());
        self.partial_seeds += u32::from(record.role() == Role::PartialSeed);
        if let Some(at) = self.find(record.key, hash) {
            let old = std::mem::replace(&mut self.records[at], record).role();
            self.partial_seeds -= u32::from(old == Role::PartialSeed);
            self.reclass(at, class(old), to, hash);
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
        self.reclass(at, TOMBSTONES, to, hash);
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
            if !self.expire_at(at, now, ttl, hash, &mut on_remove) || at >= self.records.len() {
                next = at;
            }
        }
        if next == 0 {
            self.shrink();
        }
        next
    }

    /// Removes the record at a position if it has expired, and returns whether it did.
    fn expire_at(
        &mut self,
        at: usize,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        on_remove: &mut impl FnMut(&Record<F>),
    ) -> bool {
        let expired = self.records.get(at).filter(|record| record.expired(now, ttl));
        let Some(record) = expired else { return false };
        on_remove(record);
        self.remove(at, hash);
        true
    }

    /// Removes expired records at the start of the selection windows for `random`, calling `on_remove` for each.
    pub(crate) fn expire_where_selected(
        &mut self,
        random: u64,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        mut on_remove: impl FnMut(&Record<F>),
    ) {
        let (leechers, uploaders) = self.live();
        let first_leecher = start(leechers.len(), for_leechers(random));
        let first_uploader = leechers.len() + start(uploaders.len(), for_uploaders(random));
        // Highest position first, because a removal only moves records from above.
        for first in [first_uploader, first_leecher] {
            for at in (first..first + EAGER_EXPIRY_BUDGET).rev() {
                self.expire_at(at, now, ttl, hash, &mut on_remove);
            }
        }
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
        let [leechers, uploaders, _] = self.lengths;
        Counts {
            seeders: uploaders - self.partial_seeds,
            leechers: leechers + self.partial_seeds,
            partial_seeds: self.partial_seeds,
            completed: 0,
        }
    }

    /// Appends selected peers to `out`, in the mix that the candidates ask for.
    ///
    /// Examines at most `want` + [`MAX_SKIPPED`] records per class from a random offset, so it can miss live peers when
    /// nearly all have expired. Returns whether that may have happened.
    pub(crate) fn select(&self, selection: &PeerSelection<F>, out: &mut Vec<u8>) -> bool {
        let &PeerSelection { candidates, want, random, .. } = selection;
        let (leechers, uploaders) = candidates.filter(self.live());
        let mut left = want;
        let mut take = |window: &mut Window<'_, F>, limit: usize| {
            left -= window.take(limit.min(left), |record| {
                let alive = selection.admits(record);
                if alive {
                    out.extend_from_slice(F::compact(&record.key));
                }
                alive
            });
        };
        let max = want.saturating_add(MAX_SKIPPED);
        let mut from_leechers = Window::new(leechers, for_leechers(random), max);
        let mut from_uploaders = Window::new(uploaders, for_uploaders(random), max);
        take(&mut from_uploaders, candidates.uploader_places(want));
        take(&mut from_leechers, want);
        take(&mut from_uploaders, want);
        let has_unexamined = leechers.len() > max || uploaders.len() > max;
        left > 0 && has_unexamined
    }

    /// Leechers and uploaders.
    pub(crate) fn live(&self) -> (&[Record<F>], &[Record<F>]) {
        let [leechers, uploaders, _] = self.lengths.map(|length| length as usize);
        self.records[..leechers + uploaders].split_at(leechers)
    }

    /// Bytes on the heap, without this struct itself.
    pub(crate) fn heap_bytes(&self) -> usize {
        let hosts = self.hosts.as_ref().map_or(0, |hosts| size_of::<SwarmHosts>() + hosts.heap_bytes());
        let addresses = self.few_addresses().map_or(0, size_of_val);
        self.records.capacity() * size_of::<Record<F>>() + self.index.heap_bytes() + hosts + addresses
    }

    fn find(&self, key: F::Key, hash: &KeyedHash) -> Option<usize> {
        self.index.find(hash.hash(key.as_ref()), |at| self.records[at].key == key)
    }

    /// Moves the record at `at` to another class, one boundary at a time.
    fn reclass(&mut self, mut at: usize, from: usize, to: usize, hash: &KeyedHash) {
        for class in (to..from).rev() {
            // Move from `class + 1` down into `class`.
            let boundary: u32 = self.lengths[..=class].iter().sum();
            self.swap(at, boundary as usize, hash);
            at = boundary as usize;
            self.lengths[class] += 1;
            self.lengths[class + 1] -= 1;
        }
        for class in from..to {
            let boundary: u32 = self.lengths[..=class].iter().sum();
            self.swap(at, boundary as usize - 1, hash);
            at = boundary as usize - 1;
            self.lengths[class] -= 1;
            self.lengths[class + 1] += 1;
        }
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
        self.partial_seeds -= u32::from(role == Role::PartialSeed);
        self.reclass(at, class(role), TOMBSTONES, hash);
        let first_tombstone = (self.lengths[LEECHERS] + self.lengths[UPLOADERS]) as usize;
        let at = if class(role) == TOMBSTONES { at } else { first_tombstone };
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

/// Returns the half of a selection's random number that places its window of leechers.
pub(crate) const fn for_leechers(random: u64) -> u32 {
    random as u32
}

/// Returns the half that places its window of uploaders.
pub(crate) const fn for_uploaders(random: u64) -> u32 {
    (random >> 32) as u32
}

/// Maps `random` to the start offset of a selection window.
pub(crate) fn start(records: usize, random: u32) -> usize {
    ((u64::from(random) * records as u64) >> 32) as usize
}

/// Up to `max` records of a slice, from a random start on, wrapping around at its end.
struct Window<'a, F: AddressFamily>([slice::Iter<'a, Record<F>>; 2]);

impl<'a, F: AddressFamily> Window<'a, F> {
    fn new(records: &'a [Record<F>], random: u32, max: usize) -> Self {
        let (before, from) = records.split_at(start(records.len(), random));
        let from = &from[..from.len().min(max)];
        let wrapped = &before[..before.len().min(max - from.len())];
        Self([from.iter(), wrapped.iter()])
    }

    /// Calls `take` on successive records until it has accepted `limit`. Returns the number accepted.
    fn take(&mut self, limit: usize, mut take: impl FnMut(&Record<F>) -> bool) -> usize {
        let mut taken = 0;
        for part in &mut self.0 {
            while taken < limit {
                let Some(record) = part.next() else { break };
                taken += usize::from(take(record));
            }
        }
        taken
    }
}

/// Appends a record, growing capacity by 1/32. Doubling would waste up to half the memory of a large swarm.
pub(crate) fn push<F: AddressFamily>(records: &mut Vec<Record<F>>, record: Record<F>) {
    if records.len() == records.capacity() {
        records.reserve_exact((records.len() / 32).max(1));
    }
    records.push(record);
}
