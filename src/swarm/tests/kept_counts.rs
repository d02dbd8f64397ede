//! Listed torrents keep their completed counts.

use super::*;

#[derive(Debug)]
struct Below(u32);

impl Listing for Below {
    fn keeps_count(&self, hash: &InfoHash) -> bool {
        *hash < info_hash(self.0)
    }
}

/// Returns a tracker on which each torrent was downloaded once, and all peers have expired.
fn downloaded<F: AddressFamily>(torrents: u32, listed: u32) -> Tracker<F> {
    let mut tracker = Tracker::new();
    tracker.store.set_listing(Some(Arc::new(Below(listed))));
    for swarm in 0..torrents {
        tracker.leecher(swarm, 1);
        tracker.seeder(swarm, 1);
    }
    tracker.now += u64::from(TTL) + 1;
    tracker.sweep_all();
    tracker
}

#[test]
fn count_lasts_while_the_torrent_is_listed() {
    let mut tracker = downloaded::<V4>(4, 3);
    let counts = |tracker: &Tracker<V4>| [0, 1, 2, 3].map(|swarm| tracker.counts(swarm).completed);
    assert_eq!(counts(&tracker), [1, 1, 1, 0]);
    tracker.leecher(0, 2);
    tracker.seeder(0, 2);
    tracker.store.clear();
    tracker.store.set_listing(Some(Arc::new(Below(2))));
    while !tracker.store.drop_unlisted(1) {}
    assert_eq!(counts(&tracker), [2, 1, 0, 0]);
}

#[test]
fn seeder_that_outlasts_an_outage_is_not_counted_again() {
    let mut tracker = downloaded::<V4>(1, 1);
    let renewal = Record { seen: tracker.now(), ..tracker.change.unwrap() };
    assert!(tracker.store.merge_delta(info_hash(0), renewal, tracker.now()).changed);
    assert_eq!(tracker.counts(0).completed, 1);
}

#[test]
fn dual_stack_count_is_small_and_counts_once() {
    let mut v4 = downloaded::<V4>(10_000, 10_000).store;
    let mut v6 = downloaded::<V6>(10_000, 10_000).store;
    let mut total = 0;
    v4.take_download_changes(&mut v6, |_, change| total += change);
    assert_eq!(total, 10_000);
    let bytes = (v4.heap_bytes() + v6.heap_bytes()) / 10_000;
    assert!(bytes <= 70, "{bytes} bytes per torrent");
}
