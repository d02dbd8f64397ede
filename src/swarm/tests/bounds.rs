//! Memory bounds, work bounds and quotas.

use super::*;
use crate::reply::MAX_DRAWN;

#[test]
#[ignore = "slow"]
fn large_swarm_fits_28_bytes_per_peer() {
    let mut tracker = Tracker::<V4>::new();
    let empty = tracker.store.heap_bytes();
    for number in 0..300_000 {
        tracker.announce(0, number, Event::None, number % 4 == 0, 0);
        if number > 1_000 && number % 997 == 0 {
            let bytes = tracker.store.heap_bytes() - empty;
            assert!(bytes <= 28 * number as usize, "{bytes} bytes for {number} peers");
        }
    }
    // The bound must also hold while the swarm shrinks, by one group of peers per sweep.
    tracker.now += u64::from(TTL) - 100;
    for number in 0..300_000 {
        // The last to renew is the last to expire.
        if number % 15_000 == 0 {
            tracker.now += 1;
        }
        tracker.announce(0, number, Event::None, number % 4 == 0, 0);
    }
    tracker.now += u64::from(TTL) - 19;
    for _ in 0..=20 {
        tracker.sweep_all();
        let bytes = tracker.store.heap_bytes() - empty;
        let counts = tracker.counts(0);
        let peers = (counts.seeders + counts.leechers) as usize;
        assert!(peers < 1_000 || bytes <= 28 * peers, "{bytes} bytes for {peers} peers");
        tracker.now += 1;
    }
    assert_eq!(tracker.counts(0).leechers, 0);
}

#[test]
fn million_swarms_fit_85_megabytes() {
    // At one tenth scale, with an even and a random distribution of peers.
    let swarms = 100_000u32;
    let peers = 200_000;
    let even = |number: u32| number % swarms;
    let random = |number: u32| (random(number.into()) % u64::from(swarms)) as u32;
    for swarm_of in [&even as &dyn Fn(u32) -> u32, &random] {
        let mut tracker = Tracker::<V4>::new();
        for number in 0..peers {
            tracker.announce(swarm_of(number), number, Event::None, false, 0);
        }
        let megabytes = tracker.store.heap_bytes() * 10 / 1_000_000;
        assert!(megabytes <= 85, "{megabytes} MB");
    }
}

#[test]
fn shrinking_small_swarm_releases_memory() {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..30 {
        tracker.leecher(0, number);
    }
    let before = tracker.store.heap_bytes();
    tracker.now += u64::from(TTL);
    for number in 0..3 {
        tracker.leecher(0, number);
    }
    tracker.now += 1;
    tracker.sweep_all();
    assert_eq!(tracker.counts(0).leechers, 3);
    assert!(before - tracker.store.heap_bytes() >= 27 * size_of::<Record<V4>>());
}

#[test]
fn full_quota_serves_without_storing() {
    let quota = Arc::new(Quota::new(3, 50, 40));
    let mut tracker = Tracker::<V4>::with_quota(quota.clone());
    // A swarm may have 40 peers.
    for number in 0..45 {
        assert_eq!(tracker.leecher(0, number).0.leechers, 40.min(number + 1));
    }
    assert_eq!(tracker.store.totals().refused, 5);
    let (counts, returned) = tracker.leecher(0, 44);
    assert_eq!((counts.leechers, returned.len()), (40, 40), "a rejected peer still gets a peer list");
    assert_eq!(tracker.seeder(0, 7).0, Counts { seeders: 1, leechers: 39, partial_seeds: 0, completed: 1 });
    let stamp = Stamp::new(HlcTime::from_millis(1), Role::Leecher, false);
    let record = |number| Record::<V4> { stamp, seen: Second::new(65_000), key: key::<V4>(number) };
    assert!(!tracker.store.merge(info_hash(0), record(44), tracker.now()).kept, "the merge reports the rejection");
    assert!(tracker.store.merge(info_hash(0), record(1), tracker.now()).kept);

    // All stores of the node share 50 peers and 3 swarms.
    let mut other = Tracker::<V6>::with_quota(quota.clone());
    for number in 0..9 {
        other.leecher(0, number);
    }
    other.leecher(1, 0);
    assert_eq!(other.leecher(1, 1), (Counts { leechers: 1, ..Counts::default() }, vec![key::<V6>(0)]));
    assert_eq!(other.leecher(2, 0), (Counts::default(), vec![]));
    assert_eq!((other.store.len(), other.store.totals().refused), (2, 2));

    // A stop frees nothing at once, as its tombstone stays until it expires.
    tracker.stop(0, 7);
    other.leecher(1, 1);
    assert_eq!(other.store.totals().refused, 3);
    tracker.now += u64::from(TTL) + 1;
    tracker.sweep_all();
    assert_eq!(other.leecher(1, 1).0.leechers, 2);
    assert_eq!(other.leecher(2, 0).0.leechers, 1);

    // Dropping a store frees its share, too.
    drop(other);
    for swarm in 0..3 {
        for number in 0..16 {
            tracker.leecher(swarm, number);
        }
    }
    assert_eq!(tracker.store.totals().leechers, 48);
}

#[test]
fn sweep_respects_budget() {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..1_000 {
        tracker.leecher(0, number);
    }
    for swarm in 1..500 {
        tracker.leecher(swarm, 0);
    }
    tracker.now += u64::from(TTL) + 1;
    let mut steps = 0;
    loop {
        let before = tracker.store.totals().expired;
        let done = tracker.store.sweep(10, tracker.now());
        assert!(tracker.store.totals().expired - before <= 10);
        steps += 1;
        if done {
            break;
        }
    }
    assert!((150..=151).contains(&steps), "{steps} steps for 1,499 peers");
    assert!(tracker.store.is_empty());
}

#[test]
fn expiry_during_sweep_respects_budget() {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..10_000 {
        tracker.announce(0, number, Event::None, number % 3 == 0, 0);
    }
    tracker.store.sweep(8_000, tracker.now());
    tracker.now += u64::from(TTL) + 1;
    for step in 1..100 {
        tracker.store.sweep(10, tracker.now());
        assert!(tracker.store.totals().expired <= 10 * step, "{} in {step} steps", tracker.store.totals().expired);
    }
    tracker.sweep_all();
    assert!(tracker.store.is_empty());
}

#[test]
fn sweep_progresses_under_churn() {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..2_000 {
        tracker.leecher(0, number);
    }
    tracker.now += u64::from(TTL) + 1;
    for number in 0..4_000 {
        tracker.leecher(0, 10_000 + number);
        tracker.stop(0, 10_000 + number / 2);
        tracker.leecher(number, number);
        tracker.store.sweep(5, tracker.now());
    }
    let now = tracker.now();
    let kept = tracker.store.records(&info_hash(0)).iter().filter(|record| record.expired(now, TTL)).count();
    assert!(kept < 200, "{kept} expired records are left");
    tracker.sweep_all();
    assert_eq!(tracker.store.records(&info_hash(0)).iter().filter(|record| record.expired(now, TTL)).count(), 0);
}

#[test]
fn search_for_live_peers_is_bounded() {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..50_000 {
        tracker.apply(0, key::<V4>(number), Event::None, false);
    }
    tracker.now += u64::from(TTL) + 1;
    tracker.apply(0, key::<V4>(25_000), Event::None, false);
    let found: usize = (0..200).map(|_| tracker.leecher(0, 100_000).1.len()).sum();
    // An unbounded search would find the live peer every time.
    let expected = 200 * MAX_DRAWN / 50_000;
    assert!((expected / 2..2 * expected).contains(&found), "{found} times, expected {expected}");
}

#[test]
fn sweep_skips_swarms_without_expired_records() {
    let mut tracker = Tracker::<V4>::new();
    for number in 0..10_000 {
        tracker.leecher(number % 10, number);
    }
    tracker.now += u64::from(TTL);
    assert!(tracker.store.sweep(10, tracker.now()));

    // After renewals, one pass finds the new expiry times.
    for number in 1..10_000 {
        tracker.leecher(number % 10, number);
    }
    tracker.now += 1;
    tracker.sweep_all();
    assert_eq!(tracker.store.totals().expired, 1);
    assert!(tracker.store.sweep(10, tracker.now()));
}
