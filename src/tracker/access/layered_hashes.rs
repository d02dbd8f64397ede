//! A large set of info hashes with cheap incremental updates.

use std::sync::Arc;

use serde_bytes::ByteArray;
use tidings_protocol::InfoHash;

use super::info_hashes::InfoHashes;
use crate::metadata::Index;

/// A set of info hashes stored as immutable layers of additions and removals, oldest first.
///
/// An update adds a layer instead of rebuilding a set of millions. Every lookup probes all layers, so a layer is merged
/// into the one below once it is no longer much smaller.
#[derive(Clone, Debug, Default)]
pub struct LayeredHashes {
    layers: Vec<Arc<Layer>>,
    len: usize,
}

/// Minimum size ratio between a layer and the one above it.
const GROWTH: usize = 16;

#[derive(Debug, Default)]
struct Layer {
    added: InfoHashes,
    /// Info hashes removed from the layers below.
    removed: InfoHashes,
}

impl Layer {
    fn len(&self) -> usize {
        self.added.len() + self.removed.len()
    }

    /// Combines this layer with the one above it.
    fn merged(&self, above: &Self, is_lowest: bool) -> Self {
        let merge = |below: &InfoHashes, without: &InfoHashes, above: &InfoHashes| {
            let left = below.iter().filter(|hash| !without.contains(hash));
            InfoHashes::merged(left, above.iter(), below.len() + above.len())
        };
        let added = merge(&self.added, &above.removed, &above.added);
        let removed =
            if is_lowest { InfoHashes::default() } else { merge(&self.removed, &above.added, &above.removed) };
        Self { added, removed }
    }
}

impl LayeredHashes {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn contains(&self, hash: &InfoHash) -> bool {
        for layer in self.layers.iter().rev() {
            if layer.added.contains(hash) {
                return true;
            }
            if layer.removed.contains(hash) {
                return false;
            }
        }
        false
    }

    /// Warms the cache for lookups of `hashes`.
    pub fn prefetch(&self, hashes: &[InfoHash]) {
        for layer in &self.layers {
            layer.added.prefetch(hashes);
        }
    }

    fn add(&mut self, hashes: Vec<InfoHash>) {
        let added: InfoHashes = hashes.into_iter().collect();
        self.len += added.iter().filter(|hash| !self.contains(hash)).count();
        self.push(Layer { added, ..Layer::default() });
    }

    fn remove(&mut self, hashes: Vec<InfoHash>) {
        let removed: InfoHashes = hashes.into_iter().filter(|hash| self.contains(hash)).collect();
        self.len -= removed.len();
        self.push(Layer { removed, ..Layer::default() });
    }

    /// Returns the first `limit` info hashes greater than `after`, in order.
    fn sorted_after(&self, after: Option<InfoHash>, limit: usize) -> Vec<InfoHash> {
        let mut page: Vec<InfoHash> = Vec::new();
        for layer in &self.layers {
            page.extend(layer.added.iter_after(after).filter(|hash| self.contains(hash)).take(limit));
        }
        page.sort_unstable_by_key(|hash| hash.0);
        page.dedup();
        page.truncate(limit);
        page
    }

    fn push(&mut self, layer: Layer) {
        if layer.len() == 0 {
            return;
        }
        self.layers.push(Arc::new(layer));
        while let [.., below, above] = &self.layers[..]
            && above.len() * GROWTH >= below.len()
        {
            let merged = Arc::new(below.merged(above, self.layers.len() == 2));
            self.layers.truncate(self.layers.len() - 2);
            self.layers.push(merged);
        }
    }
}

impl Index<ByteArray<20>, ()> for LayeredHashes {
    fn get(&self, key: &ByteArray<20>) -> Option<&()> {
        self.contains(&InfoHash(**key)).then_some(&())
    }

    fn put(&mut self, rows: Vec<(ByteArray<20>, ())>) {
        self.add(rows.into_iter().map(|(key, ())| InfoHash(*key)).collect());
    }

    fn delete(&mut self, keys: Vec<ByteArray<20>>) {
        self.remove(keys.into_iter().map(|key| InfoHash(*key)).collect());
    }

    fn page(&self, after: Option<&ByteArray<20>>, limit: usize) -> Vec<(ByteArray<20>, ())> {
        let hashes = self.sorted_after(after.map(|key| InfoHash(**key)), limit);
        hashes.into_iter().map(|hash| (ByteArray::new(hash.0), ())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn behaves_like_a_btree_set(
            steps in prop::collection::vec((any::<bool>(), prop::collection::vec(0u8..60, 0..12)), 0..40),
            after in 0u8..60,
        ) {
            let hash = |number: u8| InfoHash(std::array::from_fn(|at| if at == 0 { number } else { 7 }));
            let (mut set, mut model) = (LayeredHashes::default(), BTreeSet::new());
            for (add, numbers) in steps {
                let hashes: Vec<_> = numbers.iter().copied().map(hash).collect();
                if add {
                    set.add(hashes);
                    model.extend(numbers);
                } else {
                    set.remove(hashes);
                    for number in numbers.iter() {
                        model.remove(number);
                    }
                }
                prop_assert_eq!(set.len, model.len());
            }
            prop_assert!((0..60).all(|number| set.contains(&hash(number)) == model.contains(&number)));
            let expected: Vec<_> = model.range(after + 1..).take(5).copied().map(hash).collect();
            prop_assert_eq!(set.sorted_after(Some(hash(after)), 5), expected);
            prop_assert_eq!(set.sorted_after(None, 100).len(), model.len());
            prop_assert!(set.layers.len() <= 2, "{} layers", set.layers.len());
        }
    }
}
