//! The peers of one swarm, in one family. Most swarms have one or two peers and some have a million, so there are three
//! layouts: [`Peers::Few`] lies inside the swarm's slot, [`Peers::Several`] is an array that is scanned, and
//! [`Peers::Many`] is sorted and indexed.

use std::hint::black_box;
use std::ops::RangeInclusive;

use super::hash::KeyedHash;
use super::many::{Many, push};
use super::record::{AddressFamily, Record, Second};
use super::scan_order;
use super::selection::PeerSelection;
use super::stamp::Role;
use tidings_protocol::Counts;

/// Peers that fit into a swarm's slot, which then takes 64 bytes for IPv4: one cache line.
const FEW: usize = 2;
/// From this size on a scan costs more than an index of 3 to 8 bytes a peer.
const SEVERAL: usize = 32;

/// The records of a swarm, tombstones included.
#[derive(Debug)]
pub enum Peers<F: AddressFamily> {
    /// Up to two records in place; the first `len` count.
    Few {
        /// The records, in no order.
        records: [Record<F>; FEW],
        /// How many of them are in use.
        len: u8,
    },
    /// Up to [`SEVERAL`] records, in no order.
    Several(Vec<Record<F>>),
    /// Any number.
    Many(Box<Many<F>>),
}

impl<F: AddressFamily> Peers<F> {
    /// A swarm of one.
    pub fn one(record: Record<F>) -> Self {
        Self::Few { records: [record; FEW], len: 1 }
    }

    /// All records, tombstones included.
    pub fn records(&self) -> &[Record<F>] {
        match self {
            Self::Few { records, len } => &records[..usize::from(*len)],
            Self::Several(records) => records,
            Self::Many(many) => many.records(),
        }
    }

    /// The records whose keys' hash is in this range of [`scan_order`]. In a large swarm the cost is proportional to
    /// what it finds.
    pub fn records_between(&self, hash: &KeyedHash, range: &RangeInclusive<u32>) -> Vec<Record<F>> {
        if let Self::Many(many) = self {
            return many.records_between(hash, range);
        }
        let within = |record: &&Record<F>| range.contains(&scan_order(hash.hash(record.key.as_ref())));
        self.records().iter().filter(within).copied().collect()
    }

    /// Whether all records can be looked at within one announce.
    pub fn is_small(&self) -> bool {
        !matches!(self, Self::Many(_))
    }

    pub fn get(&self, key: F::Key, hash: &KeyedHash) -> Option<Record<F>> {
        match self {
            Self::Many(many) => many.get(key, hash),
            _ => self.records().iter().find(|record| record.key == key).copied(),
        }
    }

    /// How many records a host has, see [`AddressFamily::host`]. In a large swarm the number may be somewhat too high.
    pub fn of_host(&self, host: u64) -> usize {
        match self {
            Self::Many(many) => many.of_host(host),
            _ => self.records().iter().filter(|record| F::host(&record.key) == host).count(),
        }
    }

    /// Adds a record, or replaces the one with the same key.
    pub fn put(&mut self, record: Record<F>, hash: &KeyedHash) {
        let small = match self {
            Self::Few { records, len } => &mut records[..usize::from(*len)],
            Self::Several(records) => records,
            Self::Many(many) => return many.put(record, hash),
        };
        match small.iter_mut().find(|old| old.key == record.key) {
            Some(old) => *old = record,
            None => self.add(record, hash),
        }
    }

    /// Adds a record whose key a small swarm does not have.
    fn add(&mut self, record: Record<F>, hash: &KeyedHash) {
        match self {
            Self::Few { records, len } if usize::from(*len) < FEW => {
                records[usize::from(*len)] = record;
                *len += 1;
            }
            Self::Few { records, .. } => {
                let mut several = Vec::with_capacity(FEW + 1);
                several.extend_from_slice(records);
                several.push(record);
                *self = Self::Several(several);
            }
            Self::Several(records) if records.len() < SEVERAL => {
                push(records, record);
            }
            Self::Several(records) => {
                let mut many = Many::new(std::mem::take(records), hash);
                many.put(record, hash);
                *self = Self::Many(Box::new(many));
            }
            Self::Many(many) => many.put(record, hash),
        }
    }

    /// Removes expired records, tombstones included, below position `from`, and looks at no more than `budget` records;
    /// a small swarm is always processed whole. Calls `gone` for each record removed. Returns the position to continue
    /// from: 0 when done.
    pub fn expire(
        &mut self,
        from: usize,
        budget: usize,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        mut gone: impl FnMut(&Record<F>),
    ) -> usize {
        let mut keep = |record: &Record<F>| {
            let expired = record.expired(now, ttl);
            if expired {
                gone(record);
            }
            !expired
        };
        match self {
            Self::Few { records, len } => {
                let mut kept = 0;
                for at in 0..usize::from(*len) {
                    if keep(&records[at]) {
                        records[kept] = records[at];
                        kept += 1;
                    }
                }
                *len = kept as u8;
            }
            Self::Several(records) => {
                records.retain(keep);
                if let Some(few) = few(records) {
                    *self = few;
                } else if records.capacity() > 2 * records.len() {
                    records.shrink_to_fit();
                }
            }
            Self::Many(many) => {
                let next = many.expire(from, budget, now, ttl, hash, gone);
                // Half the size at which it became large, so that it does not switch back and forth.
                if next == 0 && many.records().len() <= SEVERAL / 2 {
                    *self = few(many.records()).unwrap_or_else(|| Self::Several(many.records().to_vec()));
                }
                return next;
            }
        }
        0
    }

    /// Removes up to `count` records of a large swarm, whichever are quickest. Calls `gone` for each.
    pub fn remove_last(&mut self, count: usize, hash: &KeyedHash, gone: impl FnMut(&Record<F>)) {
        if let Self::Many(many) = self {
            many.remove_last(count, hash, gone);
        }
    }

    /// Reads what an announce of the peer `key` and a selection with `random` will read, to bring it into the cache.
    pub fn touch(&self, key: F::Key, hash: &KeyedHash, random: u64) {
        match self {
            Self::Many(many) => many.touch(key, hash, random),
            _ => drop(black_box((self.records().first().copied(), self.records().last().copied()))),
        }
    }

    /// How many there are of each role. `completed` is not known here.
    pub fn counts(&self) -> Counts {
        if let Self::Many(many) = self {
            return many.counts();
        }
        let mut counts = Counts::default();
        // Sums instead of a `match`: the processor cannot predict roles.
        for record in self.records() {
            let role = record.role();
            counts.leechers += u32::from(matches!(role, Role::Leecher | Role::PartialSeed));
            counts.partial_seeds += u32::from(role == Role::PartialSeed);
            counts.seeders += u32::from(role == Role::Seeder);
        }
        counts
    }

    /// Appends up to `selection.want` living peers other than the asker to `out` in compact form. An asker that only
    /// uploads gets only leechers. Returns whether so many had expired that it may have missed living ones.
    pub fn select(&self, selection: &PeerSelection<F>, out: &mut Vec<u8>) -> bool {
        if let Self::Many(many) = self {
            return many.select(selection, out);
        }
        let &PeerSelection { asker, role, want, now, ttl, random } = selection;
        // Every key is written and only those of use are counted, which needs no branch.
        let (mut keys, mut count) = ([asker; SEVERAL], 0);
        for record in self.records() {
            keys[count] = record.key;
            count += usize::from((record.key != asker) & !record.expired(now, ttl) & useful(role, record.role()));
        }
        let start = ((random >> 32) * count as u64) >> 32;
        let (last, first) = keys[..count].split_at(start as usize);
        first.iter().chain(last).take(want).for_each(|key| out.extend_from_slice(key.as_ref()));
        false
    }

    /// Removes some expired records from where a selection with `random` has just looked. Calls `gone` for each.
    pub fn expire_where_selected(
        &mut self,
        random: u64,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        gone: impl FnMut(&Record<F>),
    ) {
        if let Self::Many(many) = self {
            many.expire_where_selected(random, now, ttl, hash, gone);
        }
    }

    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::Few { .. } => 0,
            Self::Several(records) => records.capacity() * size_of::<Record<F>>(),
            Self::Many(many) => size_of::<Many<F>>() + many.heap_bytes(),
        }
    }
}

/// The smallest layout, for one or two records.
fn few<F: AddressFamily>(records: &[Record<F>]) -> Option<Peers<F>> {
    match *records {
        [one] => Some(Peers::one(one)),
        [one, two] => Some(Peers::Few { records: [one, two], len: 2 }),
        _ => None,
    }
}

/// Whether a peer with the role `other` is of use to one with the role `asker`.
fn useful(asker: Role, other: Role) -> bool {
    (other == Role::Leecher) | (asker == Role::Leecher) & (other != Role::Stopped)
}
