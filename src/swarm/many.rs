//! The layout of large swarms.

use std::hint::black_box;
use std::ops::RangeInclusive;
use std::slice;

use super::hash::KeyedHash;
use super::hosts::SwarmHosts;
use super::index::Index;
use super::record::{AddressFamily, Record, Second};
use super::selection::PeerSelection;
use super::stamp::Role;
use tidings_protocol::Counts;

/// Records in one dense array, ordered by class: leechers, then uploaders (seeders and partial seeds), then tombstones.
/// So a random choice within a class is a random window, and the lengths of the classes are the counts. A peer that
/// changes its class is swapped across one or two borders.
#[derive(Debug)]
pub struct Many<F: AddressFamily> {
    records: Vec<Record<F>>,
    /// Number of records in each class, in this order.
    lengths: [u32; 3],
    /// Partial seeds among the uploaders.
    partial_seeds: u32,
    /// Key to position.
    index: Index,
    /// Only with more than [`SCANNED`] records.
    hosts: Option<Box<SwarmHosts>>,
}

/// Up to this many records, those of a host are counted by scanning.
const SCANNED: usize = 256;
/// The most records that one selection skips in each class, besides those that it wants: expired ones, and the asker.
pub const MAX_PASSED: usize = 1024;
/// Records in each class that are checked, and removed if expired, where a selection has met too many expired ones.
const REMOVED_WHERE_MET: usize = 8;

fn class(role: Role) -> usize {
    match role {
        Role::Leecher => 0,
        Role::PartialSeed | Role::Seeder => 1,
        Role::Stopped => 2,
    }
}

impl<F: AddressFamily> Many<F> {
    /// Takes over the records of a smaller swarm, which are in no order.
    pub fn new(mut records: Vec<Record<F>>, hash: &KeyedHash) -> Self {
        records.sort_by_key(|record| class(record.role()));
        let (mut lengths, mut partial_seeds, mut index) = ([0; 3], 0, Index::default());
        let hash_of = |at: usize| hash.hash(records[at].key.as_ref());
        for (at, record) in records.iter().enumerate() {
            lengths[class(record.role())] += 1;
            partial_seeds += u32::from(record.role() == Role::PartialSeed);
            index.insert(hash_of(at), at, hash_of);
        }
        let mut many = Self { records, lengths, partial_seeds, index, hosts: None };
        many.fit_hosts(hash);
        many
    }

    /// All records, tombstones included.
    pub fn records(&self) -> &[Record<F>] {
        &self.records
    }

    /// See `Peers::get`.
    pub fn get(&self, key: F::Key, hash: &KeyedHash) -> Option<Record<F>> {
        self.find(key, hash).map(|at| self.records[at])
    }

    /// See `Peers::of_host`.
    pub fn of_host(&self, host: u64) -> usize {
        match &self.hosts {
            Some(hosts) => hosts.count(host),
            None => self.records.iter().filter(|record| F::host(&record.key) == host).count(),
        }
    }

    /// See `Peers::records_between`.
    pub fn records_between(&self, hash: &KeyedHash, range: &RangeInclusive<u32>) -> Vec<Record<F>> {
        let mut records = Vec::new();
        let hash_of = |at: usize| hash.hash(self.records[at].key.as_ref());
        self.index.range(range, u16::MAX, &hash_of, &mut |at, _| records.push(self.records[at]));
        records
    }

    /// See `Peers::touch`.
    pub fn touch(&self, key: F::Key, hash: &KeyedHash, random: u64) {
        let (leechers, uploaders) = self.living();
        black_box((
            leechers.get(start(leechers.len(), random as u32)).map(|record| record.seen),
            uploaders.get(start(uploaders.len(), (random >> 32) as u32)).map(|record| record.seen),
        ));
        black_box(self.find(key, hash).map(|at| self.records[at].stamp));
    }

    /// See `Peers::put`.
    pub fn put(&mut self, record: Record<F>, hash: &KeyedHash) {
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
        self.fit_hosts(hash);
        self.lengths[2] += 1;
        let records = &self.records;
        self.index.insert(hash.hash(record.key.as_ref()), at, |at| hash.hash(records[at].key.as_ref()));
        self.reclass(at, 2, to, hash);
    }

    /// See `Peers::expire`.
    pub fn expire(
        &mut self,
        from: usize,
        budget: usize,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        mut gone: impl FnMut(&Record<F>),
    ) -> usize {
        let mut next = from.min(self.records.len());
        // Downwards, because a removal fills the gap with a record from above, which was already looked at. That one
        // may have expired since, so the position is looked at again.
        for _ in 0..budget {
            let Some(at) = next.checked_sub(1) else { break };
            if !self.expire_at(at, now, ttl, hash, &mut gone) || at >= self.records.len() {
                next = at;
            }
        }
        if next == 0 {
            self.tighten(hash);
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
        gone: &mut impl FnMut(&Record<F>),
    ) -> bool {
        let expired = self.records.get(at).filter(|record| record.expired(now, ttl));
        let Some(record) = expired else { return false };
        gone(record);
        self.remove(at, hash);
        true
    }

    /// Removes expired records from where a selection with `random` has just looked. Calls `gone` for each.
    pub fn expire_where_selected(
        &mut self,
        random: u64,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        mut gone: impl FnMut(&Record<F>),
    ) {
        let (leechers, uploaders) = self.living();
        let starts =
            [start(leechers.len(), random as u32), leechers.len() + start(uploaders.len(), (random >> 32) as u32)];
        // The upper one first: what a removal moves comes from above.
        for at in starts.into_iter().rev().flat_map(|start| (start..start + REMOVED_WHERE_MET).rev()) {
            self.expire_at(at, now, ttl, hash, &mut gone);
        }
    }

    /// See `Peers::remove_last`.
    pub fn remove_last(&mut self, count: usize, hash: &KeyedHash, mut gone: impl FnMut(&Record<F>)) {
        for _ in 0..count {
            let Some(record) = self.records.last() else { break };
            gone(record);
            self.remove(self.records.len() - 1, hash);
        }
    }

    /// See `Peers::counts`.
    pub fn counts(&self) -> Counts {
        let [leechers, uploaders, _] = self.lengths;
        Counts {
            seeders: uploaders - self.partial_seeds,
            leechers: leechers + self.partial_seeds,
            partial_seeds: self.partial_seeds,
            completed: 0,
        }
    }

    /// See `Peers::select`. Half of a leecher's list is uploaders, if there are enough; if one class has too few, the
    /// other makes up for it.
    ///
    /// In each class it looks at no more than `want` + [`MAX_PASSED`] records, starting at a random one. So if almost all have
    /// expired, it may miss living ones until the expired ones are removed. Returns whether that may have happened.
    pub fn select(&self, selection: &PeerSelection<F>, out: &mut Vec<u8>) -> bool {
        let &PeerSelection { asker, role, want, now, ttl, random } = selection;
        let (leechers, uploaders) = self.living();
        let alive = |record: &Record<F>| record.key != asker && !record.expired(now, ttl);
        let mut left = want;
        let mut take = |window: &mut Window<'_, F>, limit: usize| {
            left -= window.take(limit.min(left), |record| {
                let alive = alive(record);
                if alive {
                    out.extend_from_slice(record.key.as_ref());
                }
                alive
            });
        };
        let most = want.saturating_add(MAX_PASSED);
        let mut from_leechers = Window::new(leechers, random as u32, most);
        if role == Role::Leecher {
            let mut from_uploaders = Window::new(uploaders, (random >> 32) as u32, most);
            take(&mut from_uploaders, want.div_ceil(2).max(want.saturating_sub(leechers.len())));
            take(&mut from_leechers, want);
            take(&mut from_uploaders, want);
        } else {
            take(&mut from_leechers, want);
        }
        left > 0 && (leechers.len() > most || role == Role::Leecher && uploaders.len() > most)
    }

    /// Leechers and uploaders.
    fn living(&self) -> (&[Record<F>], &[Record<F>]) {
        let [leechers, uploaders, _] = self.lengths.map(|length| length as usize);
        self.records[..leechers + uploaders].split_at(leechers)
    }

    /// Bytes on the heap, without this struct itself.
    pub fn heap_bytes(&self) -> usize {
        let hosts = self.hosts.as_ref().map_or(0, |hosts| size_of::<SwarmHosts>() + hosts.heap_bytes());
        self.records.capacity() * size_of::<Record<F>>() + self.index.heap_bytes() + hosts
    }

    fn find(&self, key: F::Key, hash: &KeyedHash) -> Option<usize> {
        self.index.find(hash.hash(key.as_ref()), |at| self.records[at].key == key)
    }

    /// Moves the record at `at` from one class to another, one border at a time.
    fn reclass(&mut self, mut at: usize, from: usize, to: usize, hash: &KeyedHash) {
        for class in (to..from).rev() {
            // Down over the border between `class` and the one above it.
            let border: u32 = self.lengths[..=class].iter().sum();
            self.swap(at, border as usize, hash);
            at = border as usize;
            self.lengths[class] += 1;
            self.lengths[class + 1] -= 1;
        }
        for class in from..to {
            let border: u32 = self.lengths[..=class].iter().sum();
            self.swap(at, border as usize - 1, hash);
            at = border as usize - 1;
            self.lengths[class] -= 1;
            self.lengths[class + 1] += 1;
        }
    }

    fn swap(&mut self, a: usize, b: usize, hash: &KeyedHash) {
        if a == b {
            return;
        }
        let [a_hash, b_hash] = [a, b].map(|at| hash.hash(self.records[at].key.as_ref()));
        // By way of a position that no record has, as the two hashes may be the same.
        let aside = self.records.len();
        self.index.relocate(a_hash, a, aside);
        self.index.relocate(b_hash, b, a);
        self.index.relocate(a_hash, aside, b);
        self.records.swap(a, b);
    }

    fn remove(&mut self, at: usize, hash: &KeyedHash) {
        let role = self.records[at].role();
        if let Some(hosts) = &mut self.hosts {
            hosts.remove::<F>(&self.records[at].key);
        }
        self.partial_seeds -= u32::from(role == Role::PartialSeed);
        self.reclass(at, class(role), 2, hash);
        let at = if class(role) == 2 { at } else { (self.lengths[0] + self.lengths[1]) as usize };
        self.swap(at, self.records.len() - 1, hash);
        let records = &self.records;
        let last = records.len() - 1;
        self.index.remove(hash.hash(records[last].key.as_ref()), last, |at| hash.hash(records[at].key.as_ref()));
        self.records.pop();
        self.lengths[2] -= 1;
    }

    /// Makes, resizes or drops the sketch of hosts, by the number of records.
    fn fit_hosts(&mut self, hash: &KeyedHash) {
        match &mut self.hosts {
            // Half of it, so that it does not switch back and forth.
            Some(_) if self.records.len() <= SCANNED / 2 => self.hosts = None,
            Some(hosts) => hosts.fit(&self.records),
            None if self.records.len() > SCANNED => {
                // Clients cannot predict this hash.
                let seed = hash.hash(self.records[0].key.as_ref());
                self.hosts = Some(Box::new(SwarmHosts::new(&self.records, seed)));
            }
            None => {}
        }
    }

    /// Gives memory back after an expiry pass.
    fn tighten(&mut self, hash: &KeyedHash) {
        self.fit_hosts(hash);
        let len = self.records.len();
        if self.records.capacity() > len + len / 8 + 2 {
            self.records.shrink_to(len + len / 16);
        }
    }
}

/// Where a selection among `records` records begins.
fn start(records: usize, random: u32) -> usize {
    ((u64::from(random) * records as u64) >> 32) as usize
}

/// Up to `most` records of a slice, from a random start on, wrapping around at its end.
struct Window<'a, F: AddressFamily>([slice::Iter<'a, Record<F>>; 2]);

impl<'a, F: AddressFamily> Window<'a, F> {
    fn new(records: &'a [Record<F>], random: u32, most: usize) -> Self {
        let (before, from) = records.split_at(start(records.len(), random));
        let from = &from[..from.len().min(most)];
        Self([from.iter(), before[..before.len().min(most - from.len())].iter()])
    }

    /// Calls `take` for each record until it has returned true `limit` times. Returns how often it did.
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

/// Appends to an array that grows by 1/32: in a swarm of a million a doubling would waste as much as it holds.
pub fn push<F: AddressFamily>(records: &mut Vec<Record<F>>, record: Record<F>) {
    if records.len() == records.capacity() {
        records.reserve_exact((records.len() / 32).max(1));
    }
    records.push(record);
}
