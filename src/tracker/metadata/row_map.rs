//! The default table index.

use std::collections::HashSet;
use std::sync::Arc;

use itertools::{EitherOrBoth, Itertools};

use super::schema::Index;

const MAX_CHUNK_ROWS: usize = if cfg!(test) { 8 } else { 1024 };

/// A copy-on-write ordered map. A lookup is two binary searches, and an update copies one chunk of rows.
#[derive(Clone, Debug)]
pub struct RowMap<K, V> {
    /// Sorted; no chunk is empty.
    chunks: Vec<Arc<Vec<(K, V)>>>,
    /// The first key of each chunk but the first, so that finding a chunk follows no pointers.
    separators: Vec<K>,
}

impl<K, V> Default for RowMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), separators: Vec::new() }
    }
}

impl<K: Eq, V: Eq> PartialEq for RowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        // Comparing the chunks first skips those that are shared.
        self.chunks == other.chunks
            || self.chunks.iter().flat_map(|chunk| chunk.iter()).eq(other.chunks.iter().flat_map(|chunk| chunk.iter()))
    }
}

impl<K: Clone + Ord, V: Clone> RowMap<K, V> {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &(K, V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Iterates in key order, skipping the leading keys for which `is_before` holds in logarithmic time.
    pub fn seek(&self, is_before: impl Fn(&K) -> bool) -> impl Iterator<Item = &(K, V)> {
        let first = self.separators.partition_point(&is_before);
        self.chunks[first..].iter().flat_map(move |chunk| &chunk[chunk.partition_point(|(key, _)| is_before(key))..])
    }

    /// Yields the keys whose rows differ from those of `earlier` in order, each with whether this map has it. It reads
    /// none of the chunks that both share.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = (&'a K, bool)>
    where
        V: PartialEq,
    {
        let own_rows = |map: &'a Self, other: &Self| {
            let shared: HashSet<_> = other.chunks.iter().map(Arc::as_ptr).collect();
            map.chunks.iter().filter(move |chunk| !shared.contains(&Arc::as_ptr(chunk))).flat_map(|chunk| chunk.iter())
        };
        let pairs = own_rows(self, earlier).merge_join_by(own_rows(earlier, self), |a, b| a.0.cmp(&b.0));
        pairs.filter_map(|pair| match pair {
            EitherOrBoth::Both(new, old) => (new.1 != old.1).then_some((&new.0, true)),
            EitherOrBoth::Left(new) => Some((&new.0, true)),
            EitherOrBoth::Right(old) => Some((&old.0, false)),
        })
    }

    /// Returns the row with the greatest key that is less than or equal to `key`.
    #[inline]
    pub fn floor(&self, key: &K) -> Option<&(K, V)> {
        let chunk = self.chunks.get(self.chunk_index(key))?;
        chunk[..chunk.partition_point(|row| row.0 <= *key)].last()
    }

    pub fn insert(&mut self, key: K, value: V) {
        let index = self.chunk_index(&key);
        let Some(chunk) = self.chunks.get_mut(index).map(Arc::make_mut) else {
            return self.chunks.push(Arc::new(vec![(key, value)]));
        };
        match chunk.binary_search_by(|row| row.0.cmp(&key)) {
            Ok(position) => chunk[position].1 = value,
            Err(position) => chunk.insert(position, (key, value)),
        }
        if chunk.len() >= MAX_CHUNK_ROWS {
            let upper = chunk.split_off(MAX_CHUNK_ROWS / 2);
            chunk.shrink_to_fit();
            self.separators.insert(index, upper[0].0.clone());
            self.chunks.insert(index + 1, Arc::new(upper));
        }
    }

    pub fn remove(&mut self, key: &K) {
        let index = self.chunk_index(key);
        let Some(chunk) = self.chunks.get_mut(index) else { return };
        let Ok(position) = chunk.binary_search_by(|row| row.0.cmp(key)) else { return };
        Arc::make_mut(chunk).remove(position);
        if chunk.is_empty() {
            self.chunks.remove(index);
            if !self.separators.is_empty() {
                self.separators.remove(index.saturating_sub(1));
            }
        } else if index > 0 {
            self.separators[index - 1].clone_from(&chunk[0].0);
        }
    }

    fn chunk_index(&self, key: &K) -> usize {
        self.separators.partition_point(|separator| separator <= key)
    }
}

impl<K: Clone + Ord + Send + Sync, V: Clone + Send + Sync> Index<K, V> for RowMap<K, V> {
    fn get(&self, key: &K) -> Option<&V> {
        self.floor(key).filter(|row| row.0 == *key).map(|(_, value)| value)
    }

    fn put(&mut self, rows: Vec<(K, V)>) {
        for (key, value) in rows {
            self.insert(key, value);
        }
    }

    fn delete(&mut self, keys: Vec<K>) {
        for key in &keys {
            self.remove(key);
        }
    }

    fn page(&self, after: Option<&K>, limit: usize) -> Vec<(K, V)> {
        self.seek(|key| Some(key) <= after).take(limit).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn behaves_like_a_btree_map(steps in prop::collection::vec((0u8..60, any::<Option<u8>>()), 0..200)) {
            let (mut map, mut model) = (RowMap::default(), BTreeMap::new());
            for (key, value) in steps {
                if let Some(value) = value {
                    map.insert(key, value);
                    model.insert(key, value);
                } else {
                    map.remove(&key);
                    model.remove(&key);
                }
            }
            let copy = |(key, value): (&u8, &u8)| (*key, *value);
            for key in 0..60 {
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert_eq!(map.floor(&key).copied(), model.range(..=key).next_back().map(copy));
                prop_assert_eq!(map.page(Some(&key), 9), model.range(key + 1..).take(9).map(copy).collect::<Vec<_>>());
            }
        }
    }
}
