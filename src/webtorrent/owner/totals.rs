//! The totals and the largest of a partition's WebRTC swarms, kept up to date with each change.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tidings_protocol::Counts;
use tidings_protocol::webtorrent::Id;

/// Number of swarms in [`WebRtcTotals::largest`].
pub const MAX_LARGEST_SWARMS: usize = 10;

/// The totals of some WebRTC swarms. A peer counts once, however many sockets it has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebRtcTotals {
    pub swarms: u64,
    pub peers: u64,
    pub seeders: u64,
    /// The swarms with the most peers, largest first.
    pub largest: Vec<SwarmSize>,
}

/// The size of a WebRTC swarm. Larger swarms sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SwarmSize {
    peers: Reverse<u32>,
    pub info_hash: Id,
    pub seeders: u32,
}

/// The sizes of all swarms that have peers.
#[derive(Default)]
pub(super) struct Sizes {
    ranking: BTreeSet<SwarmSize>,
    peers: u64,
    seeders: u64,
    is_published: bool,
}

impl WebRtcTotals {
    /// Adds the totals of other swarms.
    pub(crate) fn add(&mut self, other: &Self) {
        self.swarms += other.swarms;
        self.peers += other.peers;
        self.seeders += other.seeders;
        self.largest.extend_from_slice(&other.largest);
        self.largest.sort();
        self.largest.truncate(MAX_LARGEST_SWARMS);
    }
}

impl SwarmSize {
    fn new(info_hash: Id, counts: Counts) -> Self {
        Self { peers: Reverse(counts.seeders + counts.leechers), info_hash, seeders: counts.seeders }
    }

    pub fn leechers(&self) -> u32 {
        self.peers.0 - self.seeders
    }
}

impl Sizes {
    /// Records a change to a swarm. One that does not exist has counts of zero.
    pub(super) fn update(&mut self, info_hash: Id, before: Counts, after: Counts) {
        let before = SwarmSize::new(info_hash, before);
        let after = SwarmSize::new(info_hash, after);
        if before == after {
            return;
        }
        self.ranking.remove(&before);
        if after.peers.0 > 0 {
            self.ranking.insert(after);
        }
        self.peers = self.peers + u64::from(after.peers.0) - u64::from(before.peers.0);
        self.seeders = self.seeders + u64::from(after.seeders) - u64::from(before.seeders);
        self.is_published = false;
    }

    /// Returns the totals, unless they are the same as at the last call.
    pub(super) fn take_changed(&mut self) -> Option<WebRtcTotals> {
        if self.is_published {
            return None;
        }
        self.is_published = true;
        Some(WebRtcTotals {
            swarms: self.ranking.len() as u64,
            peers: self.peers,
            seeders: self.seeders,
            largest: self.ranking.iter().take(MAX_LARGEST_SWARMS).copied().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swarm_that_shrinks_gives_way_to_the_next_largest() {
        let counts = |leechers| Counts { seeders: 1, leechers, ..Counts::default() };
        let mut sizes = Sizes::default();
        for number in 0..12 {
            sizes.update(Id([number; 20]), Counts::default(), counts(number.into()));
        }
        sizes.update(Id([11; 20]), counts(11), Counts::default());
        sizes.update(Id([10; 20]), counts(10), counts(0));

        let totals = sizes.take_changed().unwrap();
        assert_eq!([totals.swarms, totals.peers, totals.seeders], [11, 56, 11]);
        let leechers: Vec<u32> = totals.largest.iter().map(SwarmSize::leechers).collect();
        assert_eq!(leechers, [9, 8, 7, 6, 5, 4, 3, 2, 1, 0]);
        sizes.update(Id([9; 20]), counts(9), counts(9));
        assert_eq!(sizes.take_changed(), None);
    }
}
