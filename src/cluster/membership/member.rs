//! The typed view of a cluster's members.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_config::Replicate;
use tidings_swarm::Partition;

/// The name of a node, unique in its cluster (`node.id`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct NodeId(Arc<str>);

/// The name of a region (`node.region`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct Region(Arc<str>);

macro_rules! name {
    ($type:ident) => {
        impl $type {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl From<&str> for $type {
            fn from(name: &str) -> Self {
                Self(name.into())
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name!(NodeId);
name!(Region);

/// A cluster member as observed through gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    pub region: Region,
    /// Process start time in milliseconds since the Unix epoch; increases with each restart.
    pub incarnation: u64,
    /// Advertised RPC address.
    pub link: SocketAddr,
    /// Relative share of the region's partitions; 1 by default, 0 for a gateway node.
    pub weight: u16,
    /// Data that the member's region shares with other regions.
    pub replicate: Replicate,
    /// The member is handing off its partitions before it leaves.
    pub leaving: bool,
    /// The member's process is stopping or has stopped, and takes no more records. Unless it is also `leaving`, it is
    /// expected back.
    pub stopping: bool,
    /// Partitions that the member has in sync and serves.
    pub held: PartitionSet,
    pub terms: Terms,
    /// Heartbeats are arriving. For the local node: no conflict excludes it from the cluster.
    pub alive: bool,
}

/// What the other nodes must know of a node's settings, even before they have its tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// Time for which all nodes must keep the peers that this one has served, in seconds.
    pub peer_ttl: u16,
    pub closure: Closure,
}

/// What makes a node serve only listed torrents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Closure {
    #[default]
    Open,
    /// Only its own settings.
    Own,
    /// Only the stored ones.
    Stored,
    Both,
}

impl Member {
    /// Whether the member is down because it was told to stop or to leave.
    pub fn has_stopped(&self) -> bool {
        !self.alive && (self.stopping || self.leaving)
    }
}

#[cfg(any(test, feature = "test-util"))]
impl Member {
    /// Returns a live member without partitions. Its region is the part of `id` before the first `-`.
    pub fn example(id: &str) -> Self {
        Self {
            id: id.into(),
            region: id.split('-').next().unwrap().into(),
            incarnation: 1,
            link: ([127, 0, 0, 1], 1).into(),
            weight: 1,
            replicate: Replicate::default(),
            leaving: false,
            stopping: false,
            held: PartitionSet::default(),
            terms: Terms::default(),
            alive: true,
        }
    }
}

/// All known members, including the local node and recently failed nodes. Sorted by id, one entry per node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members(pub Vec<Member>);

impl Members {
    pub fn get(&self, id: &NodeId) -> Option<&Member> {
        self.0.binary_search_by(|member| member.id.cmp(id)).ok().map(|at| &self.0[at])
    }
}

/// A set of partitions, stored as a bitmap and displayed as ranges such as `0-3,7`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PartitionSet {
    words: Vec<u64>,
}

impl PartitionSet {
    /// Returns the full set.
    #[cfg(any(test, feature = "test-util"))]
    pub fn all(partitions: tidings_swarm::PartitionCount) -> Self {
        partitions.iter().collect()
    }

    pub fn contains(&self, partition: Partition) -> bool {
        self.words.get(partition.index() / 64).is_some_and(|word| word >> (partition.0 % 64) & 1 == 1)
    }

    pub fn insert(&mut self, partition: Partition) {
        let at = partition.index() / 64;
        if self.words.len() <= at {
            self.words.resize(at + 1, 0);
        }
        self.words[at] |= 1 << (partition.0 % 64);
    }

    pub fn remove(&mut self, partition: Partition) {
        if let Some(word) = self.words.get_mut(partition.index() / 64) {
            *word &= !(1 << (partition.0 % 64));
        }
        // Trailing zero words would make equal sets compare as different.
        while self.words.last() == Some(&0) {
            self.words.pop();
        }
    }

    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Partition> + '_ {
        (0..self.words.len() * 64)
            .map(|partition| Partition(partition as u16))
            .filter(|partition| self.contains(*partition))
    }

    /// Parses ranges such as `0-3,7`. Ranges must be ascending and disjoint, which bounds the work by `count`.
    ///
    /// Returns `None` if a range is malformed, out of order or not below `count`.
    pub fn parse(text: &str, count: u16) -> Option<Self> {
        let mut set = Self::default();
        let mut next = 0;
        for range in text.split(',').filter(|range| !range.is_empty()) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let [first, last]: [u16; 2] = [first.parse().ok()?, last.parse().ok()?];
            if first < next || first > last || last >= count {
                return None;
            }
            // Cannot overflow: `last < count`.
            next = last + 1;
            for partition in first..=last {
                set.insert(Partition(partition));
            }
        }
        Some(set)
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Self {
        let mut set = Self::default();
        for partition in partitions {
            set.insert(partition);
        }
        set
    }
}

impl fmt::Display for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut partitions = self.iter().peekable();
        let mut separator = "";
        while let Some(first) = partitions.next() {
            let mut last = first;
            while let Some(next) = partitions.next_if(|next| next.0 == last.0 + 1) {
                last = next;
            }
            if first == last {
                write!(f, "{separator}{first}")?;
            } else {
                write!(f, "{separator}{first}-{last}")?;
            }
            separator = ",";
        }
        Ok(())
    }
}

impl fmt::Debug for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn partition_set_round_trips(partitions in prop::collection::btree_set(0u16..300, 0..200), gone in 0u16..300) {
            let mut set: PartitionSet = partitions.iter().copied().map(Partition).collect();
            prop_assert_eq!(PartitionSet::parse(&set.to_string(), 300), Some(set.clone()));
            prop_assert!(set.iter().eq(partitions.iter().copied().map(Partition)));
            set.remove(Partition(gone));
            let left: PartitionSet = partitions.iter().copied().filter(|at| *at != gone).map(Partition).collect();
            prop_assert_eq!(&set, &left);
            prop_assert_eq!(set.len(), left.iter().count());
        }

        #[test]
        fn parse_never_panics(text in "[0-9,-]{0,12}|.{0,12}") {
            let _ = PartitionSet::parse(&text, 256);
        }
    }

    #[test]
    fn rejects_invalid_ranges() {
        for text in ["x", "1-", "-1", "3-1", "256", "0-256", "1--2", "1 2", "3,3", "0-5,0-5", "7,1"] {
            assert_eq!(PartitionSet::parse(text, 256), None, "{text}");
        }
        assert_eq!(PartitionSet::parse("", 256), Some(PartitionSet::default()));
        assert_eq!(PartitionSet::all(tidings_swarm::PartitionCount::new(256)).to_string(), "0-255");
    }
}
