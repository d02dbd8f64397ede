//! The peers of one swarm. Most swarms have one or two peers and a few have a million, so there are three layouts:
//! [`Peers::Inline`] is stored in the swarm's slot, [`Peers::Small`] is a scanned array, and [`Peers::Large`] is
//! indexed. All keep their records sorted by role.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tidings_protocol::{Counts, LocalNetworks};

use super::large_swarm::{LargeSwarm, push};
use super::record::{AddressFamily, Record, Second};
use super::scan_order;
use super::stamp::Role;
use crate::partition::KeyedHash;
use crate::quota::SwarmHosts;

/// Records stored inline. An IPv4 swarm then takes 64 bytes, one cache line.
const MAX_INLINE: usize = 2;
/// Above this size, an index of 3 to 8 bytes per peer beats a linear scan.
pub(crate) const MAX_SMALL: usize = 32;

/// The records of a swarm, tombstones included.
#[derive(Debug)]
pub(crate) enum Peers<F: AddressFamily> {
    /// Up to two records, of which the first `len` are valid.
    Inline { records: [Record<F>; MAX_INLINE], len: u8 },
    /// Up to [`MAX_SMALL`] records.
    Small(Vec<Record<F>>),
    /// Any number of indexed records.
    Large(Box<LargeSwarm<F>>),
}

impl<F: AddressFamily> Peers<F> {
    pub(crate) fn one(record: Record<F>) -> Self {
        Self::Inline { records: [record; MAX_INLINE], len: 1 }
    }

    /// All records, tombstones included.
    pub(crate) fn records(&self) -> &[Record<F>] {
        match self {
            Self::Inline { records, len } => &records[..usize::from(*len)],
            Self::Small(records) => records,
            Self::Large(large) => large.records(),
        }
    }

    /// Returns the records whose role is between `first` and `last`, both included.
    #[inline]
    pub(crate) fn with_roles(&self, first: Role, last: Role) -> &[Record<F>] {
        let records = self.records();
        let start_of = |section: usize| match self {
            Self::Large(large) => large.start_of(section),
            _ => records.partition_point(|record| (record.role() as usize) < section),
        };
        &records[start_of(first as usize)..start_of(last as usize + 1)]
    }

    /// The records that [`Peers::counts`] counts.
    pub(crate) fn active(&self) -> &[Record<F>] {
        self.with_roles(Role::Leecher, Role::Seeder)
    }

    /// Returns the records whose key hash is within `range` of [`scan_order`]. In a large swarm, the cost is
    /// proportional to the result.
    pub(crate) fn records_between(&self, hash: &KeyedHash, range: &RangeInclusive<u32>) -> Vec<Record<F>> {
        if let Self::Large(large) = self {
            return large.records_between(hash, range);
        }
        let within = |record: &&Record<F>| range.contains(&scan_order(hash.hash(record.key.as_ref())));
        self.records().iter().filter(within).copied().collect()
    }

    /// Whether a full scan is cheap enough for the announce path.
    pub(crate) fn is_small(&self) -> bool {
        !matches!(self, Self::Large(_))
    }

    pub(crate) fn get(&self, key: F::Key, hash: &KeyedHash) -> Option<Record<F>> {
        match self {
            Self::Large(large) => large.get(key, hash),
            _ => self.records().iter().find(|record| record.key == key).copied(),
        }
    }

    /// See [`LargeSwarm::few_addresses`].
    pub(crate) fn few_addresses(&self) -> Option<&[F::Key]> {
        match self {
            Self::Large(large) => large.few_addresses(),
            _ => None,
        }
    }

    /// See [`LargeSwarm::sketch`].
    pub(crate) fn sketch(&mut self, local: &Arc<LocalNetworks>, seed: u64) -> Option<&SwarmHosts> {
        match self {
            Self::Large(large) => large.sketch(local, seed),
            _ => None,
        }
    }

    /// Adds a record, or replaces the one with the same key.
    pub(crate) fn put(&mut self, record: Record<F>, hash: &KeyedHash) {
        if let Self::Large(large) = self {
            return large.put(record, hash);
        }
        match self.small_mut().iter_mut().find(|old| old.key == record.key) {
            Some(old) => *old = record,
            None => self.add(record, hash),
        }
        self.small_mut().sort_by_key(Record::role);
    }

    /// All records, or none if they are indexed.
    fn small_mut(&mut self) -> &mut [Record<F>] {
        match self {
            Self::Inline { records, len } => &mut records[..usize::from(*len)],
            Self::Small(records) => records,
            Self::Large(_) => &mut [],
        }
    }

    /// Adds a record with a new key, switching layout if needed.
    fn add(&mut self, record: Record<F>, hash: &KeyedHash) {
        match self {
            Self::Inline { records, len } if usize::from(*len) < MAX_INLINE => {
                records[usize::from(*len)] = record;
                *len += 1;
            }
            Self::Inline { records, .. } => {
                let mut small = Vec::with_capacity(MAX_INLINE + 1);
                small.extend_from_slice(records);
                small.push(record);
                *self = Self::Small(small);
            }
            Self::Small(records) if records.len() < MAX_SMALL => {
                push(records, record);
            }
            Self::Small(records) => {
                let mut large = LargeSwarm::new(std::mem::take(records), hash);
                large.put(record, hash);
                *self = Self::Large(Box::new(large));
            }
            Self::Large(large) => large.put(record, hash),
        }
    }

    /// Checks up to `budget` records below position `from` and removes the expired ones, calling `on_remove` for each.
    /// Small swarms are always checked in full. Returns the position to resume from, or 0 when done.
    pub(crate) fn expire(
        &mut self,
        from: usize,
        budget: usize,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        mut on_remove: impl FnMut(&Record<F>),
    ) -> usize {
        let mut keep = |record: &Record<F>| {
            let expired = record.expired(now, ttl);
            if expired {
                on_remove(record);
            }
            !expired
        };
        match self {
            Self::Inline { records, len } => {
                let mut kept = 0;
                for at in 0..usize::from(*len) {
                    if keep(&records[at]) {
                        records[kept] = records[at];
                        kept += 1;
                    }
                }
                *len = kept as u8;
            }
            Self::Small(records) => {
                records.retain(keep);
                if let Some(inline) = inline(records) {
                    *self = inline;
                } else if records.capacity() > 2 * records.len() {
                    records.shrink_to_fit();
                }
            }
            Self::Large(large) => {
                let next = large.expire(from, budget, now, ttl, hash, on_remove);
                // Half the promotion threshold, for hysteresis.
                if next == 0 && large.records().len() <= MAX_SMALL / 2 {
                    *self = inline(large.records()).unwrap_or_else(|| Self::Small(large.records().to_vec()));
                }
                return next;
            }
        }
        0
    }

    /// Removes up to `count` arbitrary records of a large swarm, calling `on_remove` for each.
    pub(crate) fn remove_last(&mut self, count: usize, hash: &KeyedHash, on_remove: impl FnMut(&Record<F>)) {
        if let Self::Large(large) = self {
            large.remove_last(count, hash, on_remove);
        }
    }

    /// Counts peers by role. `completed` is left at zero.
    pub(crate) fn counts(&self) -> Counts {
        if let Self::Large(large) = self {
            return large.counts();
        }
        let mut counts = Counts::default();
        for record in self.records() {
            record.role().count(&mut counts);
        }
        counts
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Inline { .. } => 0,
            Self::Small(records) => records.capacity() * size_of::<Record<F>>(),
            Self::Large(large) => size_of::<LargeSwarm<F>>() + large.heap_bytes(),
        }
    }
}

/// The smallest layout, for one or two records.
fn inline<F: AddressFamily>(records: &[Record<F>]) -> Option<Peers<F>> {
    match *records {
        [one] => Some(Peers::one(one)),
        [one, two] => Some(Peers::Inline { records: [one, two], len: 2 }),
        _ => None,
    }
}
