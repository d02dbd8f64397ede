//! The number of torrents with peers.
//!
//! It differs from the number of swarms: a torrent may have one swarm in each address family, and a swarm may have only
//! tombstones. Tracking that on every write would slow announces, so large stores are sampled.

use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_protocol::{Counts, InfoHash};
use tidings_swarm::{AddressFamily, Store, Totals};

use super::partitions::Partitions;
use crate::partition::map_stores;

/// Swarms examined per address family. Up to this many are counted exactly; beyond, the error is a few percent.
const MAX_SAMPLES: usize = 1_024;
/// Minimum time between counts, per swarm examined.
const INTERVAL_PER_SAMPLE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct TorrentCount {
    count: usize,
    /// The totals at the time of `count`.
    totals: [Totals; 2],
    due: Uptime,
}

impl TorrentCount {
    /// Returns the count, which is at most two seconds old.
    pub(super) fn get(&mut self, partitions: &Partitions, uptime: Uptime) -> usize {
        let totals = partitions.totals();
        if totals != self.totals && uptime >= self.due {
            let samples: usize = map_stores!(partitions, |store| store.len().min(MAX_SAMPLES)).iter().sum();
            let due = uptime + INTERVAL_PER_SAMPLE * samples as u32;
            let count =
                estimate_both(&partitions.v4, &partitions.v6) + estimate_both(&partitions.user_v4, &partitions.user_v6);
            *self = Self { count, totals, due };
        }
        self.count
    }
}

/// Estimates the number of torrents that have peers in either family.
fn estimate_both(v4: &Store<impl AddressFamily>, v6: &Store<impl AddressFamily>) -> usize {
    let lacks_ipv4 = |info_hash: &InfoHash| !has_peers(&v4.counts(v4.hash(info_hash), info_hash));
    estimate(v4, |_| true) + estimate(v6, lacks_ipv4)
}

fn has_peers(counts: &Counts) -> bool {
    counts.seeders > 0 || counts.leechers > 0
}

/// Estimates the number of swarms that have peers and match `filter`.
fn estimate<F: AddressFamily>(store: &Store<F>, filter: impl Fn(&InfoHash) -> bool) -> usize {
    let samples = store.len().min(MAX_SAMPLES);
    let swarms = (0..samples).filter_map(|at| store.swarm(at * store.len() / samples));
    let matching = swarms.filter(|(info_hash, counts, _)| has_peers(counts) && filter(info_hash)).count();
    (matching * store.len()).checked_div(samples).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use tidings_protocol::Event;
    use tidings_swarm::PartitionCount;

    use super::*;
    use crate::partition::testing::{Node, WALL};

    #[test]
    fn counts_dual_stack_torrents_once_and_stopped_ones_not_at_all() {
        for torrents in [100, 20_000] {
            let mut node = Node::new(PartitionCount::new(4), 5, WALL);
            let mut count = TorrentCount::default();
            for (v6, event, expected) in [
                (false, Event::Started, torrents),
                (true, Event::Started, torrents),
                (false, Event::Stopped, torrents),
                (true, Event::Stopped, 0),
            ] {
                for swarm in 0..torrents {
                    node.announce(v6, swarm, 1, event, false);
                }
                node.advance(3_000);
                assert_eq!(count.get(&node.partitions, node.now.uptime), expected as usize, "{v6} {event:?}");
            }
        }
    }
}
