//! The addresses that local clients and clients on the internet are given.

use tidings_protocol::{Audience, ExternalAddrs, LocalNetworks};

use super::*;

const EXTERNAL: [u8; 4] = [203, 0, 113, 7];

fn tracker_in_lan(ipv4: Option<[u8; 4]>) -> Tracker<V4> {
    let external = ExternalAddrs { ipv4: ipv4.map(Ipv4Addr::from), ipv6: None };
    let local = LocalNetworks::new(["192.0.2.0/24".parse().unwrap()]).with_external(external);
    Tracker::with_quota(Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX).with_local_networks(local)))
}

/// Announces a leecher on port 6881, and returns the addresses of the peers that it gets.
fn announce(tracker: &mut Tracker<V4>, ip: [u8; 4]) -> Vec<[u8; 4]> {
    const HEADER: &[u8] = b"an announce's header";
    let peer = PeerAddr::new(ip.into(), 6881);
    let announce = Announce { info_hash: info_hash(0), peer, event: Event::None, seeder: false, num_want: 50 };
    let hash = keyed_hash().info_hash(&announce.info_hash);
    let time = tracker.clock.tick(tracker.now * 1000);
    let now = tracker.now();
    let outcome = tracker.store.announce(hash, &announce, V4::key(peer).unwrap(), now, time);
    tracker.random = random(tracker.random);
    let mut reply = HEADER.to_vec();
    tracker.store.select(&outcome, 50, now, tracker.random, &mut reply);
    addresses(reply.strip_prefix(HEADER).unwrap())
}

fn addresses(compact: &[u8]) -> Vec<[u8; 4]> {
    let mut addresses: Vec<_> = keys::<V4>(compact).into_iter().map(|[a, b, c, d, _, _]| [a, b, c, d]).collect();
    addresses.sort_unstable();
    addresses
}

#[test]
fn only_local_networks_get_private_addresses() {
    let mut tracker = tracker_in_lan(None);
    announce(&mut tracker, [10, 9, 0, 1]);
    assert_eq!(announce(&mut tracker, [192, 0, 2, 1]), [[10, 9, 0, 1]]);
    assert_eq!(announce(&mut tracker, [198, 51, 100, 1]), [[192, 0, 2, 1]]);
}

#[test]
fn a_lan_is_one_peer_per_port_and_hides_no_other() {
    let mut tracker = tracker_in_lan(Some(EXTERNAL));
    for number in 0..100 {
        announce(&mut tracker, [10, 9, 0, number]);
    }
    let mut expected = vec![EXTERNAL];
    for number in 0..10 {
        let ip = [198, 51, number, 1];
        assert_eq!(announce(&mut tracker, ip), expected);
        expected.insert(number.into(), ip);
    }
    assert_eq!(tracker.counts(0).leechers, 110);

    let key = SwarmKey { hash: keyed_hash().info_hash(&info_hash(0)), info_hash: info_hash(0) };
    let requester =
        Requester { key: Default::default(), role: Role::Leecher, is_follow_up: false, want: 50, random: 7 };
    let sample = tracker.store.sample(&key, requester, Audience::Internet, tracker.now());
    assert_eq!(addresses(&sample), expected);
}
