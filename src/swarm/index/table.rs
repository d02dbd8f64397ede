//! An open-addressing table with linear probing.

/// A position packed with a hash tag, which avoids most key comparisons.
pub(crate) trait Entry: Copy + Eq {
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
        impl Entry for $type {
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

/// Invariant: an allocated table always has a free slot.
#[derive(Clone, Debug)]
pub(crate) struct Table<E> {
    pub(super) entries: Box<[E]>,
    len: u32,
}

/// Returns the home slot by fast range reduction of the upper half of the hash. Tables are small, so the low bits of
/// that half barely affect the slot and are free to select the part of a split.
pub(crate) fn home(hash: u64, capacity: usize) -> usize {
    (((hash >> 32) * capacity as u64) >> 32) as usize
}

impl<E> Default for Table<E> {
    fn default() -> Self {
        Self { entries: Box::default(), len: 0 }
    }
}

impl<E: Entry> Table<E> {
    /// An empty table that is two thirds full when it holds `len` entries.
    pub(crate) fn for_len(len: usize) -> Self {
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
