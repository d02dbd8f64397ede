//! The store leaves the counts of listed torrents to their listing.

use std::sync::Mutex;

use super::*;

/// Lists the torrents below a number, and notes the counts that it adopts.
#[derive(Debug)]
struct Below(u32, Mutex<Vec<(InfoHash, u32)>>);

impl Listing for Below {
    fn is_listed(&self, hash: &InfoHash) -> bool {
        *hash < info_hash(self.0)
    }

    fn adopt(&self, info_hash: InfoHash, count: u32) {
        self.1.lock().unwrap().push((info_hash, count));
    }
}

#[test]
fn counts_move_to_the_listing_and_are_not_counted_again() {
    let mut tracker = Tracker::<V4>::new();
    let download = |tracker: &mut Tracker<V4>, peer| {
        for swarm in [0, 9] {
            tracker.leecher(swarm, peer);
            tracker.seeder(swarm, peer);
        }
    };
    download(&mut tracker, 1);
    let listing = Arc::new(Below(2, Mutex::default()));
    tracker.store.set_listing(listing.clone());
    while !tracker.store.hand_over_counts(1) {}
    download(&mut tracker, 2);
    let flagged = Record { key: key::<V4>(3), ..tracker.change.unwrap() };
    tracker.store.merge_delta(info_hash(0), flagged, tracker.now());
    // A snapshot of 0.5.0 has counts without swarms.
    for swarm in [1, 8] {
        tracker.store.merge_completed(&info_hash(swarm), 7);
    }
    assert_eq!([0, 1, 8, 9].map(|swarm| tracker.counts(swarm).completed), [0, 0, 0, 2]);
    assert_eq!(*listing.1.lock().unwrap(), [(info_hash(0), 1), (info_hash(1), 7)]);
}
