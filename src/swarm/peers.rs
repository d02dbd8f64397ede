//! The peers of one swarm. Most swarms have one or two peers and a few have a million, so there are three layouts:
//! [`Peers::Inline`] is stored in the swarm's slot, [`Peers::Small`] is a scanned array, and [`Peers::Large`] is
//! grouped by role and indexed.

use std::hint::black_box;
use std::ops::RangeInclusive;
use std::sync::Arc;

use tidings_protocol::{Audience, Counts, LocalNetworks};

use super::hash::KeyedHash;
use super::large_swarm::{LargeSwarm, MAX_SKIPPED, for_leechers, for_uploaders, push, start};
use super::quota_key::SwarmHosts;
use super::record::{AddressFamily, Record, Second};
use super::scan_order;
use super::stamp::Role;

/// Records stored inline. An IPv4 swarm then takes 64 bytes, one cache line.
const MAX_INLINE: usize = 2;
/// Above this size, an index of 3 to 8 bytes per peer beats a linear scan.
pub(crate) const MAX_SMALL: usize = 32;

/// The records of a swarm, tombstones included.
#[derive(Debug)]
pub(crate) enum Peers<F: AddressFamily> {
    /// Up to two unordered records, of which the first `len` are valid.
    Inline { records: [Record<F>; MAX_INLINE], len: u8 },
    /// Up to [`MAX_SMALL`] unordered records.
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

    /// The records that [`Peers::counts`] counts. The tombstones of a large swarm are not read.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Record<F>> {
        let (first, second) = match self.as_large() {
            Some(large) => large.live(),
            None => (self.records(), &[][..]),
        };
        first.iter().chain(second).filter(|record| record.role() != Role::Stopped)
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

    pub(crate) fn as_large(&self) -> Option<&LargeSwarm<F>> {
        match self {
            Self::Large(large) => Some(large),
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
        let small = match self {
            Self::Inline { records, len } => &mut records[..usize::from(*len)],
            Self::Small(records) => records,
            Self::Large(large) => return large.put(record, hash),
        };
        match small.iter_mut().find(|old| old.key == record.key) {
            Some(old) => *old = record,
            None => self.add(record, hash),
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

    /// Warms the cache for an announce by `key` and a selection with `random`.
    pub(crate) fn prefetch(&self, key: F::Key, hash: &KeyedHash, random: u64) {
        match self {
            Self::Large(large) => large.prefetch(key, hash, random),
            _ => {
                let records = self.records();
                black_box((records.first().copied(), records.last().copied()));
            }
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

    /// Appends up to `selection.want` live candidates, excluding the requester, in compact form. Returns whether expired
    /// records may have hidden live ones.
    pub(crate) fn select(&self, selection: &PeerSelection<F>, out: &mut Vec<u8>) -> bool {
        if let Self::Large(large) = self {
            return large.select(selection, out);
        }
        let &PeerSelection { requester, candidates, want, random, .. } = selection;
        // Branchless filter: write every key, but advance only past eligible ones.
        let mut keys = [[requester; MAX_SMALL]; 2];
        let mut lengths = [0; 2];
        for record in self.records() {
            let class = usize::from(record.role() != Role::Leecher);
            keys[class][lengths[class]] = record.key;
            lengths[class] += usize::from(selection.admits(record) & candidates.include(record.role()));
        }
        let leechers = rotated(&keys[0][..lengths[0]], for_leechers(random));
        let uploaders = rotated(&keys[1][..lengths[1]], for_uploaders(random));
        let reserved = candidates.uploader_places(want);
        for key in uploaders.clone().take(reserved).chain(leechers).chain(uploaders.skip(reserved)).take(want) {
            out.extend_from_slice(F::compact(key));
        }
        false
    }

    /// Makes sure that a compact `reply` has a seeder, if there is one. Partial seeds compete for the same places.
    pub(crate) fn include_seeder(&self, selection: &PeerSelection<F>, reply: &mut [u8]) {
        let uploaders = self.as_large().map_or(self.records(), |large| large.live().1);
        let mut examined = rotated(uploaders, for_uploaders(selection.random)).take(MAX_SKIPPED);
        if let Some(seeder) = examined.find(|record| record.role() == Role::Seeder && selection.admits(record))
            && !reply.chunks_exact(F::FAMILY.stride()).any(|peer| peer == F::compact(&seeder.key))
            && let Some(first) = reply.get_mut(..F::FAMILY.stride())
        {
            first.copy_from_slice(F::compact(&seeder.key));
        }
    }

    /// Removes a few expired records from the selection windows for `random`, calling `on_remove` for each.
    pub(crate) fn expire_where_selected(
        &mut self,
        random: u64,
        now: Second,
        ttl: u16,
        hash: &KeyedHash,
        on_remove: impl FnMut(&Record<F>),
    ) {
        if let Self::Large(large) = self {
            large.expire_where_selected(random, now, ttl, hash, on_remove);
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Inline { .. } => 0,
            Self::Small(records) => records.capacity() * size_of::<Record<F>>(),
            Self::Large(large) => size_of::<LargeSwarm<F>>() + large.heap_bytes(),
        }
    }
}

/// Returns all `items`, from a random one on.
fn rotated<T>(items: &[T], random: u32) -> impl Iterator<Item = &T> + Clone {
    let (last, first) = items.split_at(start(items.len(), random));
    first.iter().chain(last)
}

/// The smallest layout, for one or two records.
fn inline<F: AddressFamily>(records: &[Record<F>]) -> Option<Peers<F>> {
    match *records {
        [one] => Some(Peers::one(one)),
        [one, two] => Some(Peers::Inline { records: [one, two], len: 2 }),
        _ => None,
    }
}

/// The peers among which a selection chooses. If leechers or uploaders are scarce, the others take their places.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Candidates {
    /// Half of the places are for uploaders.
    All,
    /// A fifth of the places are for uploaders, because aria2 1.37 and others announce `left=0` until they have the
    /// metadata of a magnet link (trap 25).
    MostlyLeechers,
    /// For an uploader in private mode, because a member who may only seed could download from other uploaders.
    Leechers,
}

impl Candidates {
    /// Returns the candidates for a client with `role`.
    pub(crate) fn of<F: AddressFamily>(role: Role) -> Self {
        match role {
            Role::Leecher => Self::All,
            _ if F::LAYOUT.has_user() => Self::Leechers,
            _ => Self::MostlyLeechers,
        }
    }

    /// Whether a peer with `role` is a candidate.
    #[inline]
    pub(crate) fn include(self, role: Role) -> bool {
        if self == Self::Leechers { role == Role::Leecher } else { role != Role::Stopped }
    }

    /// Takes a swarm's leechers and uploaders, and empties the group that has no candidates.
    #[inline]
    pub(crate) fn filter<'a, T>(self, (leechers, uploaders): (&'a [T], &'a [T])) -> (&'a [T], &'a [T]) {
        if self == Self::Leechers { (leechers, &[]) } else { (leechers, uploaders) }
    }

    /// Returns how many of `want` places are for uploaders. They come first, so that a truncated reply keeps them.
    #[inline]
    pub(crate) fn uploader_places(self, want: usize) -> usize {
        match self {
            Self::All => want.div_ceil(2),
            Self::MostlyLeechers => want.div_ceil(5),
            Self::Leechers => 0,
        }
    }
}

/// Parameters of peer selection for one announce.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerSelection<F: AddressFamily> {
    /// The announcing peer, which is never selected.
    pub requester: F::Key,
    pub candidates: Candidates,
    /// The maximum number of peers.
    pub want: usize,
    pub now: Second,
    /// Lifetime of a peer, in seconds.
    pub ttl: u16,
    /// Source of the random start offsets.
    pub random: u64,
    /// Where the requester is, which decides the addresses that it can reach.
    pub audience: Audience,
}

impl<F: AddressFamily> PeerSelection<F> {
    /// Whether a record is live, reachable, and not the requester's own.
    #[inline]
    pub(crate) fn admits(&self, record: &Record<F>) -> bool {
        !self.is_requester(record) & !record.expired(self.now, self.ttl) & !self.is_unreachable(record)
    }

    #[inline]
    pub(crate) fn is_requester(&self, record: &Record<F>) -> bool {
        F::compact(&record.key) == F::compact(&self.requester)
    }

    #[inline]
    pub(crate) fn is_unreachable(&self, record: &Record<F>) -> bool {
        !self.audience.reaches(F::compact(&record.key))
    }
}
