//! Hiding peers with a filter.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tidings_protocol::health_check;

use super::*;

/// Hides the peers whose number is odd.
#[derive(Debug, Default)]
struct Odd {
    calls: AtomicUsize,
}

impl PeerFilter for Odd {
    fn hides(&self, ip: IpAddr, _: Option<u32>) -> bool {
        self.calls.fetch_add(1, Relaxed);
        match ip {
            IpAddr::V4(ip) => ip.to_bits() % 2 == 1,
            IpAddr::V6(ip) => ip.to_bits() % 2 == 1,
        }
    }
}

fn hide_odd<F: AddressFamily>(tracker: &mut Tracker<F>) -> Arc<Odd> {
    let filter = Arc::new(Odd::default());
    tracker.store.set_filter(Some(filter.clone()));
    filter
}

fn counts<F: AddressFamily>(tracker: &Tracker<F>, swarm: u32) -> Counts {
    tracker.store.counts(keyed_hash().info_hash(&info_hash(swarm)), &info_hash(swarm))
}

/// Returns the keys of the peers that can be selected, sorted.
fn visible<F: AddressFamily>(tracker: &Tracker<F>, swarm: u32) -> Vec<Vec<u8>> {
    let records = tracker.store.records(&info_hash(swarm)).iter().filter(|record| record.role() != Role::Stopped);
    let keys: BTreeSet<_> = records.map(|record| record.key.as_ref().to_vec()).collect();
    keys.into_iter().collect()
}

/// Returns the replicated form of a swarm's records.
fn stamps<F: AddressFamily>(tracker: &Tracker<F>, swarm: u32) -> BTreeSet<(Vec<u8>, u64)> {
    let records = tracker.store.records(&info_hash(swarm)).iter();
    records.map(|record| (record.key.as_ref().to_vec(), record.stamp.to_bits())).collect()
}

fn check_hiding<F: AddressFamily>(peers: u32) {
    let mut tracker = Tracker::<F>::new();
    for number in 1..=peers {
        tracker.leecher(0, number);
    }
    let all = visible(&tracker, 0);
    let replicated = stamps(&tracker, 0);

    hide_odd(&mut tracker);
    while !tracker.store.refilter(100) {}
    let even: Vec<_> = (2..=peers).step_by(2).map(|number| key::<F>(number).as_ref().to_vec()).collect();
    assert_eq!(visible(&tracker, 0), even);
    assert_eq!(counts(&tracker, 0).leechers, peers / 2);
    assert_eq!(tracker.store.totals().leechers, even.len());
    assert_eq!(stamps(&tracker, 0), replicated, "copies would differ");
    let (_, reply) = tracker.leecher(0, 2);
    assert!(reply.iter().all(|key| even.iter().any(|even| even == key.as_ref())));
    assert_eq!(reply.is_empty(), peers < 4);

    tracker.store.set_filter(None);
    while !tracker.store.refilter(100) {}
    assert_eq!(visible(&tracker, 0), all);
}

#[test]
fn filter_hides_stored_peers_until_it_is_removed() {
    for peers in [2, 20, 200, 5_000] {
        check_hiding::<V4>(peers);
        check_hiding::<V6>(peers);
    }
}

#[test]
fn filter_hides_records_however_they_arrive() {
    let mut origin = Tracker::<V4>::new();
    let mut tracker = Tracker::<V4>::new();
    hide_odd(&mut tracker);
    assert!(tracker.store.refilter(1));
    let now = tracker.now();
    for event in [Event::Started, Event::None, Event::Stopped, Event::Started] {
        tracker.announce(0, 1, event, false, 0);
        origin.announce(0, 3, event, false, 0);
        let record = origin.store.records(&info_hash(0))[0];
        tracker.store.merge_delta(info_hash(1), record, now);
        tracker.store.merge(info_hash(2), record, now);
        assert!(!tracker.store.lacks(&info_hash(2), &record, now), "anti-entropy would repair it again");
        assert_eq!([0, 1, 2].map(|swarm| counts(&tracker, swarm).leechers), [0; 3], "{event:?}");
    }
}

#[test]
fn hidden_peer_returns_with_its_next_announce_unless_it_has_stopped() {
    let mut tracker = Tracker::<V4>::new();
    hide_odd(&mut tracker);
    tracker.announce(0, 1, Event::Started, true, 0);
    tracker.announce(0, 3, Event::Started, true, 0);
    tracker.announce(0, 3, Event::Stopped, true, 0);

    tracker.store.set_filter(None);
    let (after, _) = tracker.announce(0, 1, Event::None, true, 0);
    assert_eq!(after, Counts { seeders: 1, ..Counts::default() });
    while !tracker.store.refilter(100) {}
    assert_eq!(counts(&tracker, 0), after);
}

#[test]
fn renewals_and_replies_do_not_ask_the_filter() {
    let mut tracker = Tracker::<V4>::new();
    let filter = hide_odd(&mut tracker);
    assert!(tracker.store.refilter(1));
    for _ in 0..3 {
        for number in 1..=100 {
            tracker.leecher(0, 2 * number);
        }
        assert!(tracker.store.refilter(1));
    }
    assert_eq!(filter.calls.load(Relaxed), 100);
}

#[test]
fn pass_misses_no_peer_while_records_move_and_the_filter_changes() {
    const PEERS: u32 = 10_000;
    let mut tracker = Tracker::<V4>::new();
    for swarm in 0..3 {
        for number in 1..=PEERS {
            tracker.announce(swarm, number, Event::None, number % 3 == 0, 0);
        }
    }
    // A pass takes at most six steps for each swarm.
    for step in 0..18 {
        hide_odd(&mut tracker);
        tracker.store.refilter(1);
        for swarm in 0..3 {
            for number in (2..=PEERS).step_by(14) {
                tracker.announce(swarm, number, Event::None, step % 2 == 0, 0);
            }
        }
    }
    assert_eq!([0, 1, 2].map(|swarm| visible(&tracker, swarm).len()), [PEERS as usize / 2; 3]);
}

#[test]
fn health_checks_are_never_hidden() {
    let mut tracker = Tracker::<V4>::new();
    hide_odd(&mut tracker);
    tracker.leecher(0, 1);
    let record = tracker.store.records(&info_hash(0))[0];
    let reserved = health_check::info_hash(0);
    tracker.store.merge(reserved, record, tracker.now());
    assert_eq!(tracker.store.counts(keyed_hash().info_hash(&reserved), &reserved).leechers, 1);
}
