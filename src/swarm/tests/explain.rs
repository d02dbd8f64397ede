//! Explanations of replies, and searches for the peers of a client.

use proptest::prelude::*;
use tidings_protocol::{ExternalAddrs, LocalNetworks};

use super::*;

const STRANGER: [u8; 4] = [192, 0, 2, 1];

fn swarm(number: u32) -> SwarmKey {
    SwarmKey { hash: keyed_hash().info_hash(&info_hash(number)), info_hash: info_hash(number) }
}

fn join(tracker: &mut Tracker<V4>, number: u32, ip: [u8; 4], port: u16, seeder: bool) {
    let key = V4::key(PeerAddr::new(ip.into(), 6880 + port)).unwrap();
    tracker.apply(number, key, Event::None, seeder);
}

fn preview(tracker: &mut Tracker<V4>, ip: [u8; 4], role: Role) -> Explanation {
    let peer = PeerAddr::new(ip.into(), 6881);
    let requester = Requester { peer, client: None, role, stage: Stage::Returning, want: 50, random: 7 };
    tracker.store.explain(&swarm(0), &requester, tracker.now(), 256)
}

fn reasons(explanation: &Explanation) -> Vec<(Withheld, usize)> {
    explanation.withheld().map(|(reason, count)| (reason, count.peers)).collect()
}

fn with_external() -> Tracker<V4> {
    let external = ExternalAddrs { ipv4: Some([203, 0, 113, 7].into()), ipv6: None };
    let local = LocalNetworks::default().with_external(external);
    Tracker::with_quota(Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX).with_local_networks(local)))
}

#[test]
fn names_the_host_that_is_most_of_a_swarm() {
    let mut tracker = Tracker::new();
    for port in 1..=193 {
        join(&mut tracker, 0, [198, 51, 100, 7], port, false);
    }
    for network in 1..=3 {
        join(&mut tracker, 0, [198, 18, network, 1], 1, false);
    }
    let explanation = preview(&mut tracker, STRANGER, Role::Leecher);
    assert_eq!(explanation.returned, 8);
    assert_eq!(reasons(&explanation), [(Withheld::Share, 188)]);
    let host = Concentration { ip: [198, 51, 100, 7].into(), peers: 193, stands_out: true };
    assert_eq!(explanation.largest_host, Some(host));
}

#[test]
fn private_seeders_need_an_external_address() {
    let mut trackers = [Tracker::new(), with_external()];
    for tracker in &mut trackers {
        join(tracker, 0, [10, 0, 0, 1], 1, true);
        join(tracker, 0, [10, 0, 0, 2], 1, true);
    }
    let [without, with] = trackers.each_mut().map(|tracker| preview(tracker, STRANGER, Role::Leecher));
    assert_eq!(reasons(&without), [(Withheld::PrivateAddress, 2)]);
    assert_eq!([without.returned, without.available_seeders()], [0, 0]);
    assert_eq!(reasons(&with), [(Withheld::ExternalPort, 1)]);
    assert_eq!([with.returned, with.available_seeders()], [1, 1]);
    let own = preview(&mut trackers[0], [10, 0, 0, 1], Role::Seeder);
    assert_eq!(reasons(&own), [(Withheld::Itself, 1)]);
}

#[test]
fn seeder_lacks_all_but_ten_other_seeders() {
    let mut tracker = Tracker::new();
    for host in 0..15 {
        join(&mut tracker, 0, [11, host, 0, 1], 1, true);
    }
    let explanation = preview(&mut tracker, STRANGER, Role::Seeder);
    assert_eq!((explanation.returned, reasons(&explanation)), (10, vec![(Withheld::ReplySize, 5)]));
}

#[test]
fn names_the_overdue_peers_that_live_ones_displace() {
    let mut tracker = Tracker::new();
    for host in 0..80 {
        if host == 20 {
            tracker.now += 2101;
        }
        join(&mut tracker, 0, [11, host, 0, 1], 1, false);
    }
    let explanation = preview(&mut tracker, STRANGER, Role::Leecher);
    assert_eq!(reasons(&explanation), [(Withheld::Overdue, 20), (Withheld::NumWant, 10)]);
}

#[test]
fn sample_of_a_large_swarm_has_its_only_seeder() {
    let mut tracker = Tracker::new();
    for number in 0..5000u16 {
        let [high, low] = number.to_be_bytes();
        join(&mut tracker, 0, [11, high, low, 1], 1, false);
    }
    join(&mut tracker, 0, [10, 0, 0, 1], 1, true);
    let explanation = preview(&mut tracker, STRANGER, Role::Leecher);
    assert!(explanation.is_estimate);
    assert_eq!(explanation.stored, PeerCount { peers: 5001, seeders: 1 });
    assert_eq!(reasons(&explanation)[0], (Withheld::PrivateAddress, 1));
    assert_eq!(explanation.largest_host.map(|host| host.peers), Some(1));
}

#[test]
fn search_finds_a_client_in_small_steps() {
    let mut tracker = Tracker::new();
    for number in 0..20 {
        for host in 0..=number as u8 {
            join(&mut tracker, number, [198, 51, 100, host], 1, false);
        }
    }
    let whose = PeersOf::Client([198, 51, 100, 15].into());
    let mut found = Vec::new();
    let mut next = Some(SearchCursor::default());
    while let Some(cursor) = next {
        let (more, rest) = tracker.store.search(whose, cursor, 4, tracker.now());
        found.extend(more);
        next = rest;
    }
    let swarms: Vec<_> = found.iter().map(|peer| peer.info_hash).collect();
    assert_eq!(swarms, [19, 18, 17, 16, 15].map(info_hash));

    found.clear();
    let mut next = Some(0);
    while let Some(from) = next {
        let (more, rest) = tracker.store.search_swarm(&swarm(19), whose, from..from + 4, tracker.now());
        found.extend(more);
        next = rest;
    }
    assert_eq!(found.len(), 1);
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn every_peer_is_returned_or_withheld_for_a_reason(
        peers in prop::collection::vec((prop::sample::select(vec![10u8, 11, 12]), 0u8..4, 1u16..20, any::<bool>()), 0..120),
        has_external: bool,
        network in prop::sample::select(vec![10u8, 11]),
        role in prop::sample::select(vec![Role::Leecher, Role::Seeder]),
    ) {
        let mut tracker = if has_external { with_external() } else { Tracker::new() };
        for (network, host, port, seeder) in peers {
            join(&mut tracker, 0, [network, 0, 0, host], port, seeder);
        }
        let explanation = preview(&mut tracker, [network, 0, 0, 1], role);
        let withheld: usize = reasons(&explanation).iter().map(|(_, peers)| peers).sum();
        prop_assert_eq!(explanation.returned + withheld, explanation.stored.peers);
    }
}
