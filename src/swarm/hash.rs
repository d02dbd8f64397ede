//! Keyed hashing of info hashes and peers. Clients choose both, so an unkeyed hash would allow hash flooding.

use siphasher::sip::SipHasher13;
use tidings_protocol::InfoHash;

use super::SwarmKey;

/// 2^64 divided by the golden ratio. Its multiples are spread evenly.
pub(crate) const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

/// SipHash-1-3 under a secret key. Nodes that share the key agree on every partition.
#[derive(Clone, Copy)]
pub struct KeyedHash(SipHasher13);

impl KeyedHash {
    /// Creates a hasher. `key` must be secret.
    pub fn new(key: &[u8; 16]) -> Self {
        Self(SipHasher13::new_with_key(key))
    }

    pub fn hash(&self, bytes: &[u8]) -> u64 {
        self.0.hash(bytes)
    }

    /// Hashes an info hash. The low bits select the partition, and the other bits the index slot.
    pub fn info_hash(&self, info_hash: &InfoHash) -> u64 {
        self.hash(&info_hash.0)
    }

    pub fn swarm_key(&self, info_hash: InfoHash) -> SwarmKey {
        SwarmKey { hash: self.info_hash(&info_hash), info_hash }
    }
}

impl std::fmt::Debug for KeyedHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyedHash(..)")
    }
}

/// A fast, unkeyed permutation of 64-bit values: the MurmurHash3 finalizer with the constants of Stafford's variant 13.
#[inline]
pub fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
