//! The addresses that local clients and clients on the internet are given.

use tidings_protocol::{ExternalAddrs, LocalNetworks};

use super::*;

const EXTERNAL: [u8; 4] = [203, 0, 113, 7];

fn tracker_in_lan(ipv4: Option<[u8; 4]>) -> Tracker<V4> {
    let external = ExternalAddrs { ipv4: ipv4.map(Ipv4Addr::from), ipv6: None };
    let local = LocalNetworks::new(["192.0.2.0/24".parse().unwrap()]).with_external(external);
    Tracker::with_quota(Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX).with_local_networks(local)))
}

/// Announces a leecher on port 6881, and returns the addresses of the peers that it gets.
fn announce(tracker: &mut Tracker<V4>, ip: [u8; 4]) -> Vec<[u8; 4]> {
    let peer = PeerAddr::new(ip.into(), 6881);
    let announce = Announce { num_want: 50, ..super::announce(0, peer, Event::None, false) };
    addresses(&tracker.serve(&announce, V4::key(peer).unwrap()).1.peers)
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

    // A client of the other family gets the same.
    let peer = peer::<V6>(0);
    let requester = Requester { peer, client: None, role: Role::Leecher, stage: Stage::Starting, want: 50, random: 7 };
    let swarm = keyed_hash().swarm_key(info_hash(0));
    let now = tracker.now();
    let mut reply = Reply::default();
    store::<V6>().reply(Some(&mut tracker.store), &swarm, &requester, now, &mut reply);
    assert_eq!(addresses(&reply.other_peers), expected);
}

#[test]
fn trap_10_external_address_takes_a_tenth_of_a_full_reply() {
    let mut tracker = tracker_in_lan(Some(EXTERNAL));
    for number in 2..52 {
        for ip in [[10, 9, 0, number], [198, 51, number, 1]] {
            tracker.apply(0, V4::key(PeerAddr::new(ip.into(), number.into())).unwrap(), Event::Started, false);
        }
    }
    let reply = announce(&mut tracker, [198, 18, 0, 1]);
    assert_eq!(reply.len(), 50);
    assert!(reply.iter().filter(|ip| **ip == EXTERNAL).count() <= 5);
    assert!(reply.iter().all(|ip| ip[0] != 10));
}

#[test]
fn internet_gets_no_overlay_addresses() {
    let mut tracker = Tracker::<V6>::new();
    let mut announce = |ip: &str| {
        let peer = PeerAddr::new(ip.parse().unwrap(), 6881);
        let announce = Announce { num_want: 50, ..super::announce(0, peer, Event::Started, false) };
        let peers = keys::<V6>(&tracker.serve(&announce, V6::key(peer).unwrap()).1.peers);
        BTreeSet::from_iter(peers.into_iter().map(|key| V6::peer(key).ip().to_string()))
    };
    announce("fd00::1");
    announce("2001:db8::1");
    assert_eq!(announce("200::1"), ["2001:db8::1".into()].into());
    assert_eq!(announce("201::1"), ["200::1".into(), "2001:db8::1".into()].into());
    for number in 0..300 {
        announce(&format!("202:{number:x}::1"));
    }
    assert_eq!(announce("2001:db8:1::1"), ["2001:db8::1".into()].into());
}
