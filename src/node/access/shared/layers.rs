//! A large set of info hashes that changes a little at a time.

use std::sync::Arc;

use crate::access::info_hashes::InfoHashes;
use tidings_protocol::InfoHash;

/// A set of info hashes in layers, the oldest first. Each layer has what one or more changes have added and removed. A
/// change makes a new layer instead of a new set of millions. A layer that is no longer much smaller than the one below
/// is merged with it, so there are few: each announce looks into all of them.
#[derive(Clone, Debug, Default)]
pub struct LayeredHashes {
    layers: Vec<Arc<Layer>>,
    len: usize,
}

/// How many times larger each layer is than the one above it, at least.
const GROWTH: usize = 16;

#[derive(Debug, Default)]
struct Layer {
    added: InfoHashes,
    /// Those removed from the layers below.
    removed: InfoHashes,
}

impl Layer {
    fn len(&self) -> usize {
        self.added.len() + self.removed.len()
    }

    /// This layer and the one above it as one layer.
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
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether an info hash is in the set.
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

    /// See [`InfoHashes::touch`].
    pub fn touch(&self, hashes: &[InfoHash]) {
        self.layers.iter().for_each(|layer| layer.added.touch(hashes));
    }

    pub fn add(&mut self, hashes: Vec<InfoHash>) {
        let added: InfoHashes = hashes.into_iter().collect();
        self.len += added.iter().filter(|hash| !self.contains(hash)).count();
        self.push(Layer { added, ..Layer::default() });
    }

    pub fn remove(&mut self, hashes: Vec<InfoHash>) {
        let removed: InfoHashes = hashes.into_iter().filter(|hash| self.contains(hash)).collect();
        self.len -= removed.len();
        self.push(Layer { removed, ..Layer::default() });
    }

    /// At most `limit` info hashes in order, beginning after `after`.
    pub fn page(&self, after: Option<InfoHash>, limit: usize) -> Vec<InfoHash> {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_does_what_a_set_does(steps in prop::collection::vec((any::<bool>(), prop::collection::vec(0u8..60, 0..12)), 0..40), after in 0u8..60) {
            let hash = |number: u8| InfoHash(std::array::from_fn(|at| if at == 0 { number } else { 7 }));
            let (mut set, mut model) = (LayeredHashes::default(), BTreeSet::new());
            for (add, numbers) in steps {
                let hashes: Vec<_> = numbers.iter().copied().map(hash).collect();
                if add {
                    set.add(hashes);
                    model.extend(numbers);
                } else {
                    set.remove(hashes);
                    numbers.iter().for_each(|number| _ = model.remove(number));
                }
                prop_assert_eq!(set.len(), model.len());
            }
            prop_assert!((0..60).all(|number| set.contains(&hash(number)) == model.contains(&number)));
            let expected: Vec<_> = model.range(after + 1..).take(5).copied().map(hash).collect();
            prop_assert_eq!(set.page(Some(hash(after)), 5), expected);
            prop_assert_eq!(set.page(None, 100).len(), model.len());
            prop_assert!(set.layers.len() <= 2, "{} layers", set.layers.len());
        }
    }
}
