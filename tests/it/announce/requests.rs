//! Connects and announces.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_testkit::clock::TestClock;
use tidings_testkit::http;
use tidings_testkit::node::Node;
use tidings_testkit::udp_client::{
    ANNOUNCE, Announce, COMPLETED, CONNECT, CONNECT_MAGIC, Client, ERROR, HASH, SCRAPE, STARTED, STOPPED, be32, head,
    leecher, socket,
};

use super::settings;

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Clients reuse a connection ID for far longer than BEP 15 allows.
#[test]
fn trap_01_id_is_served_for_an_hour_and_then_gets_short_error() {
    let clock = TestClock::skewed(0);
    let node = Node::with_clock(settings(), clock.clone());
    let client = node.v4();
    client.announce(&leecher(1001));
    for minutes in [5, 54] {
        clock.advance(Duration::from_mins(minutes));
        client.announce(&leecher(1001));
    }
    clock.advance(Duration::from_mins(2));
    for id in [client.id, 0, u64::MAX, CONNECT_MAGIC, client.id ^ 1] {
        let announce = leecher(1001).bytes(id, 5);
        assert_eq!(client.error(&announce), "connection id expired, connect again");
        let scrape = [&head(id, SCRAPE, 6)[..], &HASH].concat();
        assert!(8 + client.error(&scrape).len() <= scrape.len());
    }
    // Invalid ids do not get the client banned.
    let mut client = client;
    client.connect();
    assert_eq!(client.announce(&leecher(1001)).leechers, 1);
}

/// NAT can change the source port between two packets.
#[test]
fn trap_02_id_survives_port_change() {
    let node = Node::start(settings());
    let first = node.v4();
    let other = Client { socket: socket(node.addrs().udp[0]), id: first.id };
    assert_ne!(first.socket.local_addr().unwrap(), other.socket.local_addr().unwrap());
    assert_eq!(other.announce(&leecher(1001)).leechers, 1);
}

/// After a failover, an ID reaches a node that did not issue it.
#[test]
fn trap_03_nodes_sharing_secret_accept_id() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "5a".repeat(32)).unwrap();
    let mut settings = settings();
    settings.cluster.secret_file = Some(secret.path().to_owned());
    let one = Node::start(settings.clone());
    let other = Node::start(settings);
    let foreign = Node::start(super::settings());
    let client = one.v4();
    let at = |node: &Node| Client { socket: socket(node.addrs().udp[0]), id: client.id };
    assert_eq!(at(&other).announce(&leecher(1001)).leechers, 1);
    at(&foreign).error(&leecher(1001).bytes(client.id, 5));
}

/// Peer IDs repeat across hosts.
#[test]
fn trap_05_peers_are_keyed_by_address() {
    let node = Node::start(settings());
    let client = node.v4();
    client.announce(&leecher(1001));
    let reply = client.announce(&leecher(2));
    assert_eq!((reply.leechers, reply.peers), (2, vec![local(1001)]));
    // Two peer ids at one address are one peer.
    let reply = client.announce(&Announce { peer_id: [b'x'; 20], ..leecher(1001) });
    assert_eq!((reply.leechers, reply.peers), (2, vec![local(2)]));
}

/// A dual-stack client announces once for each address family (BEP 7).
#[test]
fn trap_06_address_families_are_separate() {
    let node = Node::start(settings());
    let v4 = node.v4();
    let v6 = node.v6();
    v4.announce(&leecher(1001));
    let reply = v6.announce(&leecher(2));
    assert_eq!((reply.leechers, reply.peers), (2, vec![]));
    let reply = v6.announce(&leecher(3));
    assert_eq!((reply.leechers, reply.peers), (3, vec!["[::1]:2".parse().unwrap()]));
    assert_eq!(v4.announce(&leecher(1001)).peers, []);
}

/// A hybrid torrent announces two info hashes (BEP 52).
#[test]
fn trap_07_hybrid_torrent_has_two_swarms() {
    let node = Node::start(settings());
    let client = node.v4();
    let v2 = *b"a SHA-256, truncated";
    client.announce(&leecher(1001));
    let reply = client.announce(&Announce { info_hash: v2, ..leecher(1001) });
    assert_eq!((reply.leechers, reply.peers), (1, vec![]));
    assert_eq!(client.scrape(&[HASH, v2]), [[0, 0, 1], [0, 0, 1]]);
}

/// A client that accepts no connections announces port 0 or 1.
#[test]
fn trap_13_ports_zero_and_one_get_peers_but_are_not_listed() {
    let node = Node::start(settings());
    let client = node.v4();
    client.announce(&leecher(1001));
    for port in [0, 1] {
        assert_eq!(client.announce(&leecher(port)).peers, [local(1001)]);
        assert_eq!(client.announce(&leecher(1001)).peers, []);
        client.announce(&Announce { event: STOPPED, ..leecher(port) });
    }
    assert_eq!(client.scrape(&[HASH]), [[0, 0, 1]]);
}

/// UDP clients send either -1 or 0 to mean the default.
#[test]
fn trap_14_numwant_is_exact_and_has_a_default() {
    let node = Node::start(settings());
    let client = node.v4();
    for port in 1001..=1300 {
        client.announce(&leecher(port));
    }
    for (num_want, given) in [(1, 1), (10, 10), (50, 50), (200, 200), (201, 200), (i32::MAX, 200), (-1, 50), (0, 50)] {
        let reply = client.announce(&Announce { num_want, ..leecher(301) });
        let distinct: HashSet<_> = reply.peers.iter().collect();
        assert_eq!((reply.peers.len(), distinct.len()), (given, given), "numwant {num_want}");
        assert!(!reply.peers.contains(&local(301)), "the announcing peer itself");
    }
}

/// A fragmented UDP reply can get lost.
#[test]
fn trap_15_reply_fits_minimum_ipv6_mtu() {
    let node = Node::start(settings());
    let client = node.v6();
    for port in 1001..=1300 {
        client.announce(&leecher(port));
    }
    let reply = client.announce(&Announce { num_want: 300, ..leecher(301) });
    assert_eq!((reply.leechers, reply.peers.len(), reply.bytes), (301, 67, 20 + 67 * 18));
    assert!(reply.bytes <= 1232);
}

/// A strict check of the length would reject announces with extensions (BEP 41).
#[test]
fn trap_18_accepts_trailing_announce_bytes() {
    let node = Node::start(settings());
    let client = node.v4();
    for (count, rest) in [(1, &b"\x02\x09/announce\x00"[..]), (2, b"\x02\xff"), (3, &[0xee; 900])] {
        let request = [&leecher(1000 + count).bytes(client.id, 0x0102_0304), rest].concat();
        assert_eq!(client.announce_bytes(&request).leechers, u32::from(count));
    }
}

/// Clients send events that no BEP defines.
#[test]
fn trap_19_unknown_event_is_ignored() {
    let node = Node::start(settings());
    let client = node.v4();
    for (count, event) in [(1, 5), (2, 9), (3, u32::MAX)] {
        assert_eq!(client.announce(&Announce { event, ..leecher(1000 + count) }).leechers, u32::from(count));
    }
}

#[test]
fn trap_21_no_amplification_for_unverified_sources() {
    let node = Node::start(settings());
    let client = node.v4();
    let socket = socket(node.addrs().udp[0]);
    let full = [&leecher(1001).bytes(client.id ^ 1, 0)[..], &[0; 100]].concat();
    let mut sent = 0;
    let mut replies = 0;
    // Uses a connect as a barrier, and checks every reply that precedes the connect reply.
    let mut read_up_to = |connect: u32| {
        socket.send(&head(CONNECT_MAGIC, CONNECT, connect)).unwrap();
        let mut buffer = [0; 4096];
        loop {
            let len = socket.recv(&mut buffer).expect("connect timed out");
            let request = be32(&buffer[4..]);
            if request == connect {
                return assert_eq!((len, be32(&buffer)), (16, CONNECT));
            }
            assert!(len <= request as usize, "{len} bytes for {request}");
            assert_eq!(be32(&buffer), ERROR);
            replies += 1;
        }
    };
    for action in [CONNECT, ANNOUNCE, SCRAPE, ERROR, 77] {
        for len in 0..full.len() {
            // The transaction id is the length of the request.
            let mut request = full.clone();
            request[8..12].copy_from_slice(&action.to_be_bytes());
            request[12..16].copy_from_slice(&(len as u32).to_be_bytes());
            socket.send(&request[..len]).unwrap();
            sent += 1;
            if sent % 32 == 0 {
                read_up_to(10_000 + sent);
            }
        }
    }
    read_up_to(20_000);
    assert!(replies > 0 && replies < sent, "{replies} of {sent}");
}

/// `completed` may be lost or repeated.
#[test]
fn trap_22_completed_counts_once_per_known_leecher() {
    let node = Node::start(settings());
    let client = node.v4();
    let done = |port| Announce { left: 0, event: COMPLETED, ..leecher(port) };
    client.announce(&done(1001));
    assert_eq!(client.scrape(&[HASH]), [[1, 0, 0]]);
    client.announce(&leecher(2));
    for _ in 0..3 {
        client.announce(&done(2));
    }
    assert_eq!(client.scrape(&[HASH]), [[2, 1, 0]]);
}

/// Treating `stopped` like other announces would waste memory and traffic.
#[test]
fn trap_23_stopped_yields_no_peers_or_swarm() {
    let node = Node::start(settings());
    let client = node.v4();
    let stopped = |port| Announce { event: STOPPED, ..leecher(port) };
    let reply = client.announce(&stopped(1001));
    assert_eq!((reply.leechers, reply.seeders, reply.peers.len()), (0, 0, 0));
    let hash = tidings_protocol::InfoHash(HASH);
    let visit = node.router().visit(&hash, |partitions, _| partitions.v4.is_empty());
    assert!(node.runtime.block_on(visit).unwrap(), "stopped created a swarm");
    for port in 1001..=1005 {
        client.announce(&leecher(port));
    }
    let reply = client.announce(&stopped(1001));
    assert_eq!((reply.leechers, reply.peers), (4, vec![]));
}

/// Swapping a `stopped` and the following `started` would remove a live peer.
#[test]
fn trap_24_burst_preserves_event_order() {
    let node = Node::start(settings());
    let client = node.v4();
    for round in 0..50 {
        for event in [STARTED, STOPPED, STARTED, STOPPED, STARTED] {
            client.socket.send(&Announce { event, ..leecher(1001) }.bytes(client.id, 1)).unwrap();
        }
        for _ in 0..5 {
            client.socket.recv(&mut [0; 2048]).unwrap();
        }
        assert_eq!(client.scrape(&[HASH]), [[0, 0, 1]], "round {round}");
    }
}

/// A client with `left=0` may still need a magnet link's metadata.
#[test]
fn trap_25_seeder_receives_seeders_even_if_leechers_could_fill_the_reply() {
    let node = Node::start(settings());
    let client = node.v4();
    let seeder = |port| Announce { left: 0, ..leecher(port) };
    client.announce(&seeder(1001));
    // rqbit sends no event while it lacks the metadata.
    assert_eq!(client.announce(&Announce { event: 0, ..seeder(2) }).peers, [local(1001)]);
    for port in 3..=300 {
        client.announce(&leecher(port));
    }
    for event in [STARTED, 0] {
        let peers = client.announce(&Announce { event, ..seeder(2) }).peers;
        assert!(peers.len() == 50 && peers.contains(&local(1001)), "{peers:?}");
    }
}

#[test]
fn leecher_that_starts_without_a_seeder_gets_the_short_interval() {
    let mut settings = settings();
    settings.announce.http_listen = vec![local(0)];
    let node = Node::start(settings);
    for (announce, expected) in [
        (leecher(1001), 90..=150),
        (Announce { event: 0, ..leecher(1001) }, 90..=150),
        (leecher(2), 90..=150),
        (Announce { left: 0, ..leecher(3) }, 1620..=1980),
        (leecher(4), 1620..=1980),
    ] {
        assert!(expected.contains(&node.v4().announce(&announce).interval.into()));
        let reply = http::get(node.http(), &announce.target());
        assert!(expected.contains(&reply.int("interval")));
        assert_eq!(reply.int("min interval"), reply.int("interval").min(900));
        assert!(reply.header("x-tidings-stale").is_none() && !reply.contains(b"warning"));
    }
}

/// A fixed interval makes clients announce together. Tracker lists require five minutes to three hours.
#[test]
fn trap_27_udp_interval_jitter_is_bounded() {
    let node = Node::start(settings());
    let client = node.v4();
    client.announce(&Announce { left: 0, ..leecher(2) });
    let intervals: HashSet<u32> = (0..200).map(|_| client.announce(&leecher(1001)).interval).collect();
    assert!(intervals.len() > 20, "too little jitter");
    assert!(intervals.iter().all(|interval| (1620..=1980).contains(interval) && (300..=10_800).contains(interval)));
}

/// An IPv4 client can appear as `::ffff:a.b.c.d`.
#[test]
fn trap_08_forwarded_mapped_address_is_ipv4() {
    let mut settings = settings();
    settings.announce.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let node = Node::start(settings);
    let announce = |client: &str, port: u16| {
        let target = http::announce_target(&HASH, port, "");
        http::get_with(node.http(), &target, &format!("x-forwarded-for: {client}\r\n"))
    };
    announce("::ffff:198.51.100.7", 0x1234);
    let reply = announce("198.51.100.8", 1);
    assert!(reply.contains(b"5:peers6:\xc6\x33\x64\x07\x12\x34"), "{}", reply.body.escape_ascii());
}
