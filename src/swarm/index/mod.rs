//! A compact hash index over positions in an array owned by the caller.

mod scan;
mod table;

pub use scan::scan_order;
use table::{Entry, Table};

/// Maps hashes to positions, using open addressing with linear probing. An entry packs the position and a hash tag into
/// 2 or 4 bytes. Keys are not stored: the caller compares them, and rehashes them when entries move.
///
/// Compared with `hashbrown::HashTable<u32>`, a hit costs one cache miss instead of two, and capacity grows by half
/// instead of doubling. A large table is split into [`FAN_OUT`] tables that grow independently, so no insertion moves
/// more than [`MAX_TABLE`] entries.
#[derive(Clone, Debug)]
pub(crate) enum Index {
    /// A single table with 16-bit entries, for small positions.
    Narrow(Table<u16>),
    Table(Table<u32>),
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
fn part(hash: u64, level: u32) -> usize {
    (hash >> (32 + 4 * level)) as usize % FAN_OUT
}

impl Default for Index {
    fn default() -> Self {
        Self::Narrow(Table::default())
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

    /// Inserts a position, which must be absent. `hash_of` returns the hash of any indexed position.
    pub(crate) fn insert(&mut self, hash: u64, position: usize, hash_of: impl Fn(usize) -> u64) {
        debug_assert!(position < MAX_POSITIONS);
        let mut node = self;
        let mut level = 0;
        loop {
            match node {
                // `relocate` may use the next higher position as scratch space.
                Self::Narrow(table) if position + 1 < <u16 as Entry>::MAX_POSITIONS => {
                    return table.insert(hash, position, hash_of);
                }
                Self::Narrow(table) => {
                    let mut wide = Table::for_len(table.len());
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
            let mut table = Table::for_len(positions.len());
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
    fn new(table: &Table<u32>, level: u32, hash_of: impl Fn(usize) -> u64) -> Box<Self> {
        let mut parts: [Table<u32>; FAN_OUT] = std::array::from_fn(|_| Table::for_len(table.len() / FAN_OUT));
        for position in table.positions() {
            let hash = hash_of(position);
            parts[part(hash, level)].insert(hash, position, &hash_of);
        }
        Box::new(Self { parts: parts.map(Index::Table), len: table.len() as u32 })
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
        let mut table = Table::<u32>::for_len(100);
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
