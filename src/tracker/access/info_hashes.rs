//! An immutable, ordered set for millions of info hashes.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use tidings_protocol::InfoHash;

/// A set of info hashes, which uses 26 to 32 bytes per entry.
#[derive(Clone, Debug, Default)]
pub struct InfoHashes {
    sorted: Vec<InfoHash>,
    /// The positions in `sorted`. A binary search of a million entries would add a microsecond to every announce.
    positions: HashTable<u32>,
    hasher: RandomState,
}

impl FromIterator<InfoHash> for InfoHashes {
    fn from_iter<I: IntoIterator<Item = InfoHash>>(hashes: I) -> Self {
        let mut sorted = Vec::from_iter(hashes);
        sorted.sort_unstable();
        sorted.dedup();
        sorted.shrink_to_fit();
        let hasher = RandomState::default();
        let mut positions = HashTable::with_capacity(sorted.len());
        for (at, hash) in (0..u32::MAX).zip(&sorted) {
            positions.insert_unique(hasher.hash_one(hash), at, |at| hasher.hash_one(sorted[*at as usize]));
        }
        Self { sorted, positions, hasher }
    }
}

impl InfoHashes {
    #[inline]
    pub fn contains(&self, hash: &InfoHash) -> bool {
        self.positions.find(self.hasher.hash_one(hash), |at| self.sorted[*at as usize] == *hash).is_some()
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = InfoHash> {
        self.sorted.iter().copied()
    }

    /// Iterates in ascending order over the hashes greater than `after`.
    pub(crate) fn iter_after(&self, after: Option<InfoHash>) -> impl Iterator<Item = InfoHash> {
        let first = self.sorted.partition_point(|hash| Some(*hash) <= after);
        self.sorted[first..].iter().copied()
    }

    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }
}
