//! Partitions: fixed slices of the hash space, and the unit of ownership, replication and handoff.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidings_protocol::InfoHash;

/// A zero-based partition number, below the cluster's [`PartitionCount`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
#[serde(transparent)]
pub struct Partition(pub u16);

impl Partition {
    /// Returns the number as an array index.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of partitions: a power of two, equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionCount(u16);

impl PartitionCount {
    /// `count` must be a power of two, which configuration validation ensures.
    pub const fn new(count: u16) -> Self {
        debug_assert!(count.is_power_of_two());
        Self(count)
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// Maps a keyed hash to its partition, using the low bits.
    #[inline]
    pub fn partition(self, hash: u64) -> Partition {
        Partition(hash as u16 & (self.0 - 1))
    }

    /// All partitions in ascending order.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = Partition> + ExactSizeIterator + Clone {
        (0..self.0).map(Partition)
    }

    /// Whether `partition` is in range. Use it to validate numbers received from other nodes.
    pub fn contains(self, partition: Partition) -> bool {
        partition.0 < self.0
    }
}

/// An info hash with its keyed hash, which is computed once per request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SwarmKey {
    /// The keyed hash ([`super::KeyedHash::swarm_key`]).
    pub hash: u64,
    pub info_hash: InfoHash,
}
