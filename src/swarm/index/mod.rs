//! A compact hash index over positions in an array owned by the caller.

mod scan;

pub use scan::scan_order;

use crate::cache;

/// Maps hashes to positions, using open addressing with linear probing. An entry packs the position and a hash tag into
/// 2 or 4 bytes. Keys are not stored: the caller compares them, and rehashes them when entries move.
///
/// Compared with `hashbrown::HashTable<u32>`, a hit costs one cache miss instead of two, and capacity grows by half
/// instead of doubling. A large table is split into [`FAN_OUT`] tables that grow independently, so no insertion moves
/// more than [`MAX_TABLE`] entries.
#[derive(Clone, Debug)]
pub(crate) enum Index {
    /// A single table with 16-bit entries, for small positions.
    Narrow(ProbingTable<u16>),
    Table(ProbingTable<u32>),
    /// Sub-indexes, once a table has outgrown [`MAX_TABLE`].
    Split(Box<Split>),
}

/// Parts of an index, selected by four bits of the hash.
#[derive(Clone, Debug)]
pub(crate) struct Split {
    parts: [Index; FAN_OUT],
    len: u32,
}

/// Exclusive upper bound on positions, which take 24 bits of an entry.
pub(crate) const MAX_POSITIONS: usize = (1 << 24) - 1;

/// Maximum entries before a table is split. Rehashing this many takes a fraction of a millisecond.
const MAX_TABLE: usize = 8192;
/// Parts of a split.
const FAN_OUT: usize = 16;
/// Maximum split depth. Splits use hash bits 32 to 47; three levels suffice for 16 million positions.
const MAX_LEVEL: u32 = 4;

/// The part of a split to which a hash belongs.
#[inline]
fn part(hash: u64, level: u32) -> usize {
    (hash >> (32 + 4 * level)) as usize % FAN_OUT
}

impl Default for Index {
    fn default() -> Self {
        Self::Narrow(ProbingTable::default())
    }
}

impl Index {
    /// Returns the position with this hash that satisfies `matches`.
    pub(crate) fn find(&self, hash: u64, matches: impl FnMut(usize) -> bool) -> Option<usize> {
        let mut node = self;
        let mut level = 0;
        loop {
            match node {
                Self::Narrow(table) => return table.find(hash, matches),
                Self::Table(table) => return table.find(hash, matches),
                Self::Split(split) => node = &split.parts[part(hash, level)],
            }
            level += 1;
        }
    }

    /// Returns the first position whose tag matches, which is nearly always the one that [`Index::find`] would return.
    #[inline]
    pub(crate) fn guess(&self, hash: u64) -> Option<usize> {
        self.find(hash, |_| true)
    }

    /// Begins to load the slot at which a search for this hash starts.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        let mut node = self;
        let mut level = 0;
        loop {
            match node {
                Self::Narrow(table) => return table.prefetch(hash),
                Self::Table(table) => return table.prefetch(hash),
                Self::Split(split) => node = &split.parts[part(hash, level)],
            }
            level += 1;
        }
    }

    /// Inserts a position, which must be absent. `hash_of` returns the hash of any indexed position.
    pub(crate) fn insert(&mut self, hash: u64, position: usize, hash_of: impl Fn(usize) -> u64) {
        debug_assert!(position < MAX_POSITIONS);
        let mut node = self;
        let mut level = 0;
        loop {
            match node {
                // `relocate` may use the next higher position as scratch space.
                Self::Narrow(table) if position + 1 < <u16 as IndexEntry>::MAX_POSITIONS => {
                    return table.insert(hash, position, hash_of);
                }
                Self::Narrow(table) => {
                    let mut wide = ProbingTable::for_len(table.len());
                    for position in table.positions() {
                        wide.add(hash_of(position), position);
                    }
                    *node = Self::Table(wide);
                }
                Self::Table(table) if table.len() < MAX_TABLE || level == MAX_LEVEL => {
                    return table.insert(hash, position, hash_of);
                }
                Self::Table(table) => *node = Self::Split(Split::new(table, level, &hash_of)),
                Self::Split(split) => {
                    split.len += 1;
                    node = &mut split.parts[part(hash, level)];
                    level += 1;
                }
            }
        }
    }

    /// Removes a position, which must be present.
    pub(crate) fn remove(&mut self, hash: u64, position_held: usize, hash_of: impl Fn(usize) -> u64) {
        self.remove_below(0, hash, position_held, &hash_of);
    }

    /// Changes an entry's position. `to` may exceed the highest inserted position by at most one.
    pub(crate) fn relocate(&mut self, hash: u64, from: usize, to: usize) {
        let mut node = self;
        let mut level = 0;
        loop {
            match node {
                Self::Narrow(table) => return table.relocate(hash, from, to),
                Self::Table(table) => return table.relocate(hash, from, to),
                Self::Split(split) => node = &mut split.parts[part(hash, level)],
            }
            level += 1;
        }
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Narrow(table) => table.heap_bytes(),
            Self::Table(table) => table.heap_bytes(),
            Self::Split(split) => size_of::<Split>() + split.parts.iter().map(Self::heap_bytes).sum::<usize>(),
        }
    }

    /// Returns whether the position was present.
    fn remove_below(&mut self, level: u32, hash: u64, position: usize, hash_of: &impl Fn(usize) -> u64) -> bool {
        let split = match self {
            Self::Narrow(table) => return table.remove(hash, position, hash_of),
            Self::Table(table) => return table.remove(hash, position, hash_of),
            Self::Split(split) => split,
        };
        if !split.parts[part(hash, level)].remove_below(level + 1, hash, position, hash_of) {
            return false;
        }
        split.len -= 1;
        if (split.len as usize) < MAX_TABLE / 4 {
            let mut positions = Vec::new();
            self.any_positions(self.len(), &mut positions);
            let mut table = ProbingTable::for_len(positions.len());
            for position in positions {
                table.add(hash_of(position), position);
            }
            *self = Self::Table(table);
        }
        true
    }
}

impl Split {
    /// Distributes the entries of a full table.
    fn new(table: &ProbingTable<u32>, level: u32, hash_of: impl Fn(usize) -> u64) -> Box<Self> {
        let mut parts: [ProbingTable<u32>; FAN_OUT] =
            std::array::from_fn(|_| ProbingTable::for_len(table.len() / FAN_OUT));
        for position in table.positions() {
            let hash = hash_of(position);
            parts[part(hash, level)].insert(hash, position, &hash_of);
        }
        Box::new(Self { parts: parts.map(Index::Table), len: table.len() as u32 })
    }
}

/// A position packed with a hash tag, which avoids most key comparisons.
pub(crate) trait IndexEntry: Copy + Eq {
    /// Marks a free slot: all bits set.
    const EMPTY: Self;
    /// Exclusive upper bound on positions.
    const MAX_POSITIONS: usize;
    /// Maximum load factor, as a fraction. Higher for short entries, which are cheaper to probe.
    const MAX_LOAD: (usize, usize);
    /// Growth factor, as a fraction.
    const GROWTH: (usize, usize);

    fn new(hash: u64, position: usize) -> Self;
    fn position(self) -> usize;
    fn has_same_tag(self, other: Self) -> bool;
}

macro_rules! entry {
    ($type:ty, $position_bits:literal, full: $full:expr, growth: $growth:expr) => {
        impl IndexEntry for $type {
            const EMPTY: Self = Self::MAX;
            const MAX_POSITIONS: usize = (1 << $position_bits) - 1;
            const MAX_LOAD: (usize, usize) = $full;
            const GROWTH: (usize, usize) = $growth;

            fn new(hash: u64, position: usize) -> Self {
                // The tag uses hash bits that do not affect the home slot.
                debug_assert!(position < Self::MAX_POSITIONS);
                let tag = hash as u32 >> (32 + $position_bits - Self::BITS);
                (tag as Self) << $position_bits | position as Self
            }

            fn position(self) -> usize {
                self as usize & Self::MAX_POSITIONS
            }

            fn has_same_tag(self, other: Self) -> bool {
                (self ^ other) >> $position_bits == 0
            }
        }
    };
}

// Load factor between 70 % and 87 %.
entry!(u16, 10, full: (7, 8), growth: (5, 4));
// Load factor between 53 % and 80 %.
entry!(u32, 24, full: (4, 5), growth: (3, 2));

/// An open-addressing table with linear probing.
///
/// Invariant: an allocated table always has a free slot.
#[derive(Clone, Debug)]
pub(crate) struct ProbingTable<E> {
    entries: Box<[E]>,
    len: u32,
}

/// Returns the home slot by fast range reduction of the upper half of the hash. Tables are small, so the low bits of
/// that half barely affect the slot and are free to select the part of a split.
#[inline]
pub(crate) fn home(hash: u64, capacity: usize) -> usize {
    (((hash >> 32) * capacity as u64) >> 32) as usize
}

impl<E> Default for ProbingTable<E> {
    fn default() -> Self {
        Self { entries: Box::default(), len: 0 }
    }
}

impl<E: IndexEntry> ProbingTable<E> {
    /// An empty table that is two thirds full when it holds `len` entries.
    fn for_len(len: usize) -> Self {
        Self { entries: vec![E::EMPTY; (len * 3 / 2).max(8)].into_boxed_slice(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.entries)
    }

    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> {
        self.entries.iter().filter(|entry| **entry != E::EMPTY).map(|entry| entry.position())
    }

    pub(crate) fn find(&self, hash: u64, matches: impl FnMut(usize) -> bool) -> Option<usize> {
        self.probe(hash, matches).map(|at| self.entries[at].position())
    }

    fn prefetch(&self, hash: u64) {
        if let Some(entry) = self.entries.get(home(hash, self.entries.len())) {
            cache::load(entry);
        }
    }

    pub(crate) fn insert(&mut self, hash: u64, position: usize, hash_of: impl Fn(usize) -> u64) {
        if (self.len() + 1) * E::MAX_LOAD.1 > self.entries.len() * E::MAX_LOAD.0 {
            self.resize((self.entries.len() * E::GROWTH.0 / E::GROWTH.1).max(8), &hash_of);
        }
        self.add(hash, position);
    }

    /// Removes a position and returns whether it was present.
    pub(crate) fn remove(&mut self, hash: u64, position_held: usize, hash_of: impl Fn(usize) -> u64) -> bool {
        let Some(mut hole) = self.probe(hash, |position| position == position_held) else { return false };
        let capacity = self.entries.len();
        let mut next = hole;
        // Backward-shift deletion keeps probe runs contiguous.
        loop {
            next = if next + 1 == capacity { 0 } else { next + 1 };
            let entry = self.entries[next];
            if entry == E::EMPTY {
                break;
            }
            let home = home(hash_of(entry.position()), capacity);
            let distance = |from: usize, to: usize| if to >= from { to - from } else { to + capacity - from };
            if distance(home, next) >= distance(hole, next) {
                self.entries[hole] = entry;
                hole = next;
            }
        }
        self.entries[hole] = E::EMPTY;
        self.len -= 1;
        // Shrink from 45 % to 67 % load, well clear of both resize thresholds.
        if capacity > 64 && self.len as usize * 20 < capacity * 9 {
            self.resize((self.len as usize * 3 / 2).max(8), &hash_of);
        }
        true
    }

    pub(crate) fn relocate(&mut self, hash: u64, from: usize, to: usize) {
        if let Some(at) = self.probe(hash, |position| position == from) {
            self.entries[at] = E::new(hash, to);
        }
    }

    fn probe(&self, hash: u64, mut matches: impl FnMut(usize) -> bool) -> Option<usize> {
        let capacity = self.entries.len();
        if capacity == 0 {
            return None;
        }
        let wanted = E::new(hash, 0);
        let mut at = home(hash, capacity);
        // Terminates because the table is never full.
        loop {
            let entry = self.entries[at];
            if entry == E::EMPTY {
                return None;
            }
            if entry.has_same_tag(wanted) && matches(entry.position()) {
                return Some(at);
            }
            at = if at + 1 == capacity { 0 } else { at + 1 };
        }
    }

    fn resize(&mut self, capacity: usize, hash_of: impl Fn(usize) -> u64) {
        let entries = vec![E::EMPTY; capacity].into_boxed_slice();
        let old = std::mem::replace(self, Self { entries, len: 0 });
        for position in old.positions() {
            self.add(hash_of(position), position);
        }
    }

    /// Inserts without resizing. The caller guarantees a free slot.
    pub(crate) fn add(&mut self, hash: u64, position: usize) {
        let mut at = home(hash, self.entries.len());
        while self.entries[at] != E::EMPTY {
            at = if at + 1 == self.entries.len() { 0 } else { at + 1 };
        }
        self.entries[at] = E::new(hash, position);
        self.len += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    /// Few distinct homes and tags, so that runs collide and wrap.
    fn hash_of(position: usize) -> u64 {
        let position = position as u64;
        ((position * 0x9E37_79B9) & 0xC000_0007) << 32 | (position % 3) << 24
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn matches_map_model(
            first in prop_oneof![Just(0usize), Just(900), Just(5_000)],
            steps in prop::collection::vec((any::<bool>(), 0usize..300), 0..600),
        ) {
            let mut index = Index::default();
            let mut model = HashMap::new();
            for (add, position) in steps {
                let position = first + position;
                let hash = hash_of(position);
                if add && !model.contains_key(&position) {
                    index.insert(hash, position, hash_of);
                    model.insert(position, ());
                } else if !add && model.remove(&position).is_some() {
                    index.remove(hash, position, hash_of);
                }
                prop_assert_eq!(index.len(), model.len());
            }
            for position in first..first + 300 {
                let found = index.find(hash_of(position), |at| at == position);
                prop_assert_eq!(found.is_some(), model.contains_key(&position));
            }
        }
    }

    #[test]
    fn finds_relocated_entry() {
        let mut index = Index::default();
        for position in 0..100 {
            index.insert(hash_of(position), position, hash_of);
        }
        index.relocate(hash_of(7), 7, 100);
        assert_eq!(index.find(hash_of(7), |at| at == 100), Some(100));
        assert_eq!(index.find(hash_of(7), |at| at == 7), None);
    }

    #[test]
    fn stays_compact_while_growing_and_shrinking() {
        let spread = |position: usize| (position as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut index = Index::default();
        for position in 0..100_000 {
            index.insert(spread(position), position, spread);
            if position > 1_000 && position % 101 == 0 {
                assert!(index.heap_bytes() <= position * 8, "{} bytes for {position}", index.heap_bytes());
            }
        }
        assert!((0..100_000).all(|position| index.find(spread(position), |at| at == position) == Some(position)));
        for position in (0..100_000).rev() {
            index.remove(spread(position), position, spread);
            if position > 1_000 && position % 101 == 0 {
                assert!(index.heap_bytes() <= position * 10, "{} bytes for {position}", index.heap_bytes());
                assert_eq!(index.len(), position);
            }
        }
        assert!(index.heap_bytes() < 1_000);
    }

    #[test]
    fn shrunk_table_keeps_free_slots() {
        let spread = |position: usize| (position as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut table = ProbingTable::<u32>::for_len(100);
        table.insert(spread(0), 0, spread);
        table.insert(spread(1), 1, spread);
        table.remove(spread(1), 1, spread);
        assert!(table.entries.len() > table.len() + 1);
    }

    #[test]
    fn handles_identical_hashes() {
        let same = |_: usize| 0xDEAD_BEEF_0BAD_CAFE;
        let mut index = Index::default();
        let size = MAX_TABLE + 300;
        for position in 0..size {
            index.insert(same(position), position, same);
        }
        for position in [0, 1, MAX_TABLE - 1, MAX_TABLE, size - 1] {
            assert_eq!(index.find(same(position), |at| at == position), Some(position));
        }
        index.remove(same(5), 5, same);
        assert_eq!(index.find(same(5), |at| at == 5), None);
        assert_eq!(index.len(), size - 1);
    }

    #[test]
    fn max_position_differs_from_empty_marker() {
        let ones = |_: usize| u64::MAX;
        let mut index = Index::default();
        index.insert(u64::MAX, MAX_POSITIONS - 1, ones);
        assert_eq!(index.find(u64::MAX, |_| true), Some(MAX_POSITIONS - 1));
    }
}
