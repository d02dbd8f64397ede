//! A compact, immutable set for millions of info hashes.

use std::hint::black_box;

use tidings_protocol::InfoHash;

/// Leading bytes of an info hash that are implied by its index bucket and therefore not stored.
const IMPLIED_BYTES: usize = 2;
/// The set is indexed by this many leading bits of an info hash.
const PREFIX_BITS: u32 = 18;

/// Number of filter words prefetched together.
const PREFETCH_BATCH: usize = 64;

/// Minimum set size that justifies the 1 MiB prefix index.
const MIN_INDEXED_LEN: usize = 8192;

/// Gives the Bloom filter a false positive rate of about 1 %.
const HASHES_PER_WORD: usize = 6;

/// A set of info hashes. Uses 18 to 20 bytes per entry, 1.3 more for a Bloom filter, and a 1 MiB index if it is large.
#[derive(Clone, Debug, Default)]
pub struct InfoHashes {
    sorted: Sorted,
    /// A blocked Bloom filter that sets three bits in one word per entry. Most negative lookups skip the binary search
    /// and its cache misses.
    filter: Vec<u64>,
}

#[derive(Clone, Debug)]
enum Sorted {
    Flat(Vec<InfoHash>),
    Indexed {
        /// Info hashes without their implied leading bytes.
        tails: Vec<[u8; 20 - IMPLIED_BYTES]>,
        /// Offset into `tails` for each prefix, followed by the total length.
        starts: Vec<u32>,
    },
}

impl Default for Sorted {
    fn default() -> Self {
        Self::Flat(Vec::new())
    }
}

impl FromIterator<InfoHash> for InfoHashes {
    fn from_iter<I: IntoIterator<Item = InfoHash>>(hashes: I) -> Self {
        let mut hashes: Vec<InfoHash> = hashes.into_iter().collect();
        hashes.sort_unstable_by_key(|hash| hash.0);
        hashes.dedup();
        let count = hashes.len();
        Self::from_sorted(hashes.into_iter(), count, count >= MIN_INDEXED_LEN)
    }
}

impl InfoHashes {
    /// Builds the union of two sorted sequences. `max_len` is an upper bound on its size.
    pub fn merged(
        first: impl Iterator<Item = InfoHash>,
        second: impl Iterator<Item = InfoHash>,
        max_len: usize,
    ) -> Self {
        let mut first = first.peekable();
        let mut second = second.peekable();
        let both = std::iter::from_fn(|| match (first.peek(), second.peek()) {
            (Some(a), Some(b)) if a == b => {
                second.next();
                first.next()
            }
            (Some(a), Some(b)) if a.0 > b.0 => second.next(),
            (Some(_), _) => first.next(),
            (None, _) => second.next(),
        });
        Self::from_sorted(both, max_len, max_len >= MIN_INDEXED_LEN)
    }

    /// `hashes` are sorted and distinct, and there are at most `max_len` of them.
    fn from_sorted(hashes: impl Iterator<Item = InfoHash>, max_len: usize, is_large: bool) -> Self {
        if max_len == 0 {
            return Self::default();
        }
        let mut filter = vec![0; max_len.div_ceil(HASHES_PER_WORD)];
        let hashes = hashes.inspect(|hash| {
            let (word, bits) = filter_bits(hash, filter.len());
            filter[word] |= bits;
        });
        let sorted = if is_large {
            let mut tails = Vec::with_capacity(max_len);
            let mut starts = vec![0; (1 << PREFIX_BITS) + 1];
            for hash in hashes {
                starts[prefix(&hash) + 1] += 1;
                tails.push(tail(&hash));
            }
            let mut end = 0;
            for start in &mut starts {
                end += *start;
                *start = end;
            }
            tails.shrink_to_fit();
            Sorted::Indexed { tails, starts }
        } else {
            Sorted::Flat(hashes.collect())
        };
        let set = Self { sorted, filter };
        if set.is_empty() { Self::default() } else { set }
    }

    #[inline]
    pub fn contains(&self, hash: &InfoHash) -> bool {
        if self.filter.is_empty() {
            return false;
        }
        let (word, bits) = filter_bits(hash, self.filter.len());
        self.filter[word] & bits == bits && self.find(hash)
    }

    /// Prefetches the filter words that [`Self::contains`] reads for these hashes.
    pub fn prefetch(&self, hashes: &[InfoHash]) {
        if self.filter.is_empty() {
            return;
        }
        for hashes in hashes.chunks(PREFETCH_BATCH) {
            let mut words = [0; PREFETCH_BATCH];
            for (word, hash) in words.iter_mut().zip(hashes) {
                *word = filter_bits(hash, self.filter.len()).0;
            }
            // A loop of only loads lets the CPU overlap their cache misses.
            black_box(words[..hashes.len()].iter().fold(0, |all, word| all ^ self.filter[*word]));
        }
    }

    fn find(&self, hash: &InfoHash) -> bool {
        match &self.sorted {
            Sorted::Flat(hashes) => hashes.binary_search_by_key(&hash.0, |hash| hash.0).is_ok(),
            Sorted::Indexed { tails, starts } => {
                let prefix = prefix(hash);
                tails[starts[prefix] as usize..starts[prefix + 1] as usize].binary_search(&tail(hash)).is_ok()
            }
        }
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = InfoHash> {
        self.iter_after(None)
    }

    /// Iterates in ascending order over the hashes greater than `after`.
    pub(crate) fn iter_after(&self, after: Option<InfoHash>) -> impl Iterator<Item = InfoHash> {
        let (flat, tails, starts) = match &self.sorted {
            Sorted::Flat(hashes) => (&hashes[..], &[][..], &[][..]),
            Sorted::Indexed { tails, starts } => (&[][..], &tails[..], &starts[..]),
        };
        let first = after.map_or(0, |after| prefix(&after));
        let many = (first..starts.len().saturating_sub(1)).flat_map(move |prefix| {
            let implied = ((prefix >> (PREFIX_BITS - 16)) as u16).to_be_bytes();
            let whole = move |tail: &[u8; 20 - IMPLIED_BYTES]| {
                InfoHash(std::array::from_fn(
                    |at| if at < IMPLIED_BYTES { implied[at] } else { tail[at - IMPLIED_BYTES] },
                ))
            };
            tails[starts[prefix] as usize..starts[prefix + 1] as usize].iter().map(whole)
        });
        let is_before = move |hash: &InfoHash| after.is_some_and(|after| hash.0 <= after.0);
        flat.iter().copied().chain(many).skip_while(is_before)
    }

    pub fn len(&self) -> usize {
        match &self.sorted {
            Sorted::Flat(hashes) => hashes.len(),
            Sorted::Indexed { tails, .. } => tails.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn prefix(InfoHash(bytes): &InfoHash) -> usize {
    (u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) >> (32 - PREFIX_BITS)) as usize
}

fn tail(InfoHash(bytes): &InfoHash) -> [u8; 20 - IMPLIED_BYTES] {
    std::array::from_fn(|at| bytes[at + IMPLIED_BYTES])
}

/// Returns the filter word index and bit mask for an info hash. The hash bytes are used directly: crafted collisions
/// only make those lookups fall through to the binary search.
fn filter_bits(InfoHash(bytes): &InfoHash, words: usize) -> (usize, u64) {
    let random = u64::from_be_bytes(std::array::from_fn(|at| bytes[at + 12]));
    let bits = [40, 46, 52].iter().fold(0, |bits, shift| bits | 1 << (random >> shift & 63));
    // Fast range reduction of the lower half.
    (((u64::from(random as u32) * words as u64) >> 32) as usize, bits)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    /// Heap size in bytes.
    fn bytes(set: &InfoHashes) -> usize {
        let Sorted::Indexed { tails, starts } = &set.sorted else { panic!("expected an indexed set") };
        tails.capacity() * 18 + starts.capacity() * 4 + set.filter.capacity() * 8
    }

    /// A deterministic pseudorandom info hash.
    fn number(number: u64) -> InfoHash {
        let hasher = siphasher::sip::SipHasher13::new();
        let words = [0u64, 1, 2].map(|part| hasher.hash(&[part.to_ne_bytes(), number.to_ne_bytes()].concat()));
        let bytes = words.map(u64::to_ne_bytes).concat();
        InfoHash(std::array::from_fn(|at| bytes[at]))
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        /// Few distinct bytes, so that prefixes, tails and filter bits are shared.
        #[test]
        fn matches_hash_set_model(
            hashes in prop::collection::vec(prop::array::uniform20(0u8..3), 0..200),
            others in prop::collection::vec(prop::array::uniform20(0u8..3), 200),
            is_large in any::<bool>(),
        ) {
            let mut set: InfoHashes = hashes.iter().copied().map(InfoHash).collect();
            set = InfoHashes::from_sorted(set.iter(), set.len(), is_large);
            let expected: HashSet<[u8; 20]> = hashes.iter().copied().collect();
            prop_assert_eq!(set.len(), expected.len());
            let mut sorted: Vec<_> = expected.iter().copied().map(InfoHash).collect();
            sorted.sort_unstable_by_key(|hash| hash.0);
            prop_assert!(set.iter().eq(sorted));
            for hash in hashes.into_iter().chain(others) {
                prop_assert_eq!(set.contains(&InfoHash(hash)), expected.contains(&hash));
            }
        }
    }

    #[test]
    #[ignore = "slow"]
    fn five_million_fit_in_100_mb() {
        // Size is linear in the count, except for the 1 MiB index.
        let count = 1_250_000;
        let set: InfoHashes = (0..count).map(number).collect();
        assert_eq!(set.len(), count as usize);
        let of_five_million = (bytes(&set) - (1 << 20)) * 4 + (1 << 20);
        assert!(of_five_million <= 100_000_000, "{of_five_million}");
        assert!((0..count).step_by(1000).all(|listed| set.contains(&number(listed))));
        let passed = (count..count + 100_000).filter(|other| {
            let (word, bits) = filter_bits(&number(*other), set.filter.len());
            assert!(!set.contains(&number(*other)));
            set.filter[word] & bits == bits
        });
        let passed = passed.count();
        assert!(passed < 3000, "{passed} false positives in 100,000 lookups");
    }
}
