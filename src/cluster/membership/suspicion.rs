//! What a node reports in gossip about the nodes that answer it late.

use std::collections::BTreeMap;

use tidings_swarm::Partition;

use crate::membership::member::NodeId;

/// The nodes that one node suspects. It lists itself while it is starved of CPU.
pub type Suspicions = BTreeMap<NodeId, Suspicion>;

/// Maximum number of suspicions that a node advertises. They take at most 9 KiB.
pub const MAX_SUSPICIONS: usize = 128;

/// A node's report that another is persistently late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspicion {
    pub level: Level,
    /// The share of time for which the node was late when the suspicion began, from 0 to 100.
    pub percent: u8,
}

/// The share of its partitions that a node should not own: one to four quarters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(u8);

impl Level {
    /// All partitions.
    pub const FULL: Self = Self(4);

    /// Returns `None` unless `quarters` is from 1 to 4.
    pub fn new(quarters: u8) -> Option<Self> {
        (1..=Self::FULL.0).contains(&quarters).then_some(Self(quarters))
    }

    pub fn quarters(self) -> u8 {
        self.0
    }

    /// Whether a partition is in the share. A level covers all partitions that a lower one does.
    pub fn covers(self, partition: Partition) -> bool {
        // Fibonacci hashing. The low bits of the number select the owner actor, so a step would load only some actors.
        let quarter = u32::from(partition.0).wrapping_mul(0x9e37_79b9) >> 30;
        u32::from(self.0) > quarter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_covers_its_share_of_every_owner_actor() {
        for quarters in 1..=4 {
            let level = Level::new(quarters).unwrap();
            for actor in 0..4 {
                let covered = (actor..256).step_by(4).filter(|at| level.covers(Partition(*at))).count();
                assert!(covered.abs_diff(16 * usize::from(quarters)) <= 2, "{covered} of 64 at {level:?}");
            }
        }
        assert!((0..=u16::MAX).all(|at| Level::FULL.covers(Partition(at))));
    }
}
