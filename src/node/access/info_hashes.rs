//! A set of info hashes for lists of millions.

use std::hint::black_box;

use tidings_protocol::InfoHash;

/// The leading bytes of an info hash that follow from its place in the set, and so are not stored.
const IMPLIED: usize = 2;
/// The set is indexed by this many leading bits of an info hash.
const PREFIX_BITS: u32 = 18;

/// Info hashes whose cache misses overlap.
const TOUCHED: usize = 64;

/// From this many info hashes on, an index of a megabyte is worth it.
const MANY: usize = 8192;

/// Info hashes for each word of the filter: a hundredth of the info hashes that are not in the set pass it.
const PER_WORD: usize = 6;

/// A set of info hashes that takes 18 to 20 bytes for each, 1.3 for the filter, and a megabyte if it is large.
#[derive(Clone, Debug, Default)]
pub struct InfoHashes {
    sorted: Sorted,
    /// A blocked Bloom filter: for each info hash three bits in one word. It saves the cache misses of a search for
    /// nearly all that are not in the set.
    filter: Vec<u64>,
}

#[derive(Clone, Debug)]
enum Sorted {
    Few(Vec<InfoHash>),
    Many {
        /// Without their first bytes.
        tails: Vec<[u8; 20 - IMPLIED]>,
        /// Where the tails of each prefix begin, and at the end where the last ones end.
        starts: Vec<u32>,
    },
}

impl Default for Sorted {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl FromIterator<InfoHash> for InfoHashes {
    fn from_iter<I: IntoIterator<Item = InfoHash>>(hashes: I) -> Self {
        let mut hashes: Vec<InfoHash> = hashes.into_iter().collect();
        hashes.sort_unstable_by_key(|hash| hash.0);
        hashes.dedup();
        let count = hashes.len();
        Self::from_sorted(hashes.into_iter(), count, count >= MANY)
    }
}

impl InfoHashes {
    /// The union of two sorted sequences, which has at most `at_most` info hashes.
    pub fn merged(
        first: impl Iterator<Item = InfoHash>,
        second: impl Iterator<Item = InfoHash>,
        at_most: usize,
    ) -> Self {
        let (mut first, mut second) = (first.peekable(), second.peekable());
        let both = std::iter::from_fn(|| match (first.peek(), second.peek()) {
            (Some(a), Some(b)) if a == b => {
                second.next();
                first.next()
            }
            (Some(a), Some(b)) if a.0 > b.0 => second.next(),
            (Some(_), _) => first.next(),
            (None, _) => second.next(),
        });
        Self::from_sorted(both, at_most, at_most >= MANY)
    }

    /// `hashes` are sorted and distinct, and there are at most `at_most` of them.
    fn from_sorted(hashes: impl Iterator<Item = InfoHash>, at_most: usize, is_large: bool) -> Self {
        if at_most == 0 {
            return Self::default();
        }
        let mut filter = vec![0; at_most.div_ceil(PER_WORD)];
        let hashes = hashes.inspect(|hash| {
            let (word, bits) = filter_bits(hash, filter.len());
            filter[word] |= bits;
        });
        let sorted = if is_large {
            let (mut tails, mut starts) = (Vec::with_capacity(at_most), vec![0; (1 << PREFIX_BITS) + 1]);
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
            Sorted::Many { tails, starts }
        } else {
            Sorted::Few(hashes.collect())
        };
        let set = Self { sorted, filter };
        if set.is_empty() { Self::default() } else { set }
    }

    /// Whether an info hash is in the set.
    #[inline]
    pub fn contains(&self, hash: &InfoHash) -> bool {
        if self.filter.is_empty() {
            return false;
        }
        let (word, bits) = filter_bits(hash, self.filter.len());
        self.filter[word] & bits == bits && self.find(hash)
    }

    /// Brings into the cache what [`Self::contains`] reads first.
    pub fn touch(&self, hashes: &[InfoHash]) {
        if self.filter.is_empty() {
            return;
        }
        for hashes in hashes.chunks(TOUCHED) {
            let mut words = [0; TOUCHED];
            for (word, hash) in words.iter_mut().zip(hashes) {
                *word = filter_bits(hash, self.filter.len()).0;
            }
            // Nothing but loads, so that the processor has many of them under way at once.
            black_box(words[..hashes.len()].iter().fold(0, |all, word| all ^ self.filter[*word]));
        }
    }

    fn find(&self, hash: &InfoHash) -> bool {
        match &self.sorted {
            Sorted::Few(hashes) => hashes.binary_search_by_key(&hash.0, |hash| hash.0).is_ok(),
            Sorted::Many { tails, starts } => {
                let prefix = prefix(hash);
                tails[starts[prefix] as usize..starts[prefix + 1] as usize].binary_search(&tail(hash)).is_ok()
            }
        }
    }

    /// All of them in order.
    pub fn iter(&self) -> impl Iterator<Item = InfoHash> {
        self.iter_after(None)
    }

    /// Those after a certain one, in order.
    pub fn iter_after(&self, after: Option<InfoHash>) -> impl Iterator<Item = InfoHash> {
        let (few, tails, starts) = match &self.sorted {
            Sorted::Few(hashes) => (&hashes[..], &[][..], &[][..]),
            Sorted::Many { tails, starts } => (&[][..], &tails[..], &starts[..]),
        };
        let first = after.map_or(0, |after| prefix(&after));
        let many = (first..starts.len().saturating_sub(1)).flat_map(move |prefix| {
            let implied = ((prefix >> (PREFIX_BITS - 16)) as u16).to_be_bytes();
            let whole = move |tail: &[u8; 20 - IMPLIED]| {
                InfoHash(std::array::from_fn(|at| if at < IMPLIED { implied[at] } else { tail[at - IMPLIED] }))
            };
            tails[starts[prefix] as usize..starts[prefix + 1] as usize].iter().map(whole)
        });
        let is_before = move |hash: &InfoHash| after.is_some_and(|after| hash.0 <= after.0);
        few.iter().copied().chain(many).skip_while(is_before)
    }

    pub fn len(&self) -> usize {
        match &self.sorted {
            Sorted::Few(hashes) => hashes.len(),
            Sorted::Many { tails, .. } => tails.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn prefix(InfoHash(bytes): &InfoHash) -> usize {
    (u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) >> (32 - PREFIX_BITS)) as usize
}

fn tail(InfoHash(bytes): &InfoHash) -> [u8; 20 - IMPLIED] {
    std::array::from_fn(|at| bytes[at + IMPLIED])
}

/// The word of an info hash in the filter, and its bits in that word. Info hashes are random enough to be used as they
/// are: an attacker who chooses some that share these bits only makes the filter useless for them.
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

    /// What it takes in memory, in bytes.
    fn bytes(set: &InfoHashes) -> usize {
        let Sorted::Many { tails, starts } = &set.sorted else { panic!("it is large") };
        tails.capacity() * 18 + starts.capacity() * 4 + set.filter.capacity() * 8
    }

    /// Pseudorandom, always the same for a number.
    fn number(number: u64) -> InfoHash {
        let hasher = siphasher::sip::SipHasher13::new();
        let words = [0u64, 1, 2].map(|part| hasher.hash(&[part.to_ne_bytes(), number.to_ne_bytes()].concat()));
        let bytes = words.map(u64::to_ne_bytes).concat();
        InfoHash(std::array::from_fn(|at| bytes[at]))
    }

    proptest! {
        /// Few distinct bytes, so that prefixes, tails and filter bits are shared.
        #[test]
        fn it_holds_what_was_put_in_and_nothing_else(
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
    fn five_million_take_less_than_a_hundred_megabytes() {
        // The sizes are proportional, except for the index of a megabyte.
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
        assert!(passed < 3000, "the filter lets {passed} of 100,000 pass");
    }
}
