//! Peers with private addresses: who is given them, and under which address.

use std::net::SocketAddr;

use rustix::process::Signal;
use tidings_protocol::client::read_scrape;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::cluster::private::{info_hash, passkey};
use tidings_testkit::http::{self, Reply, compact_peers, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{self, Announce, CONNECT, CONNECT_MAGIC, STOPPED, head, leecher};
use tidings_testkit::udp_proxy;
use tidings_testkit::wait::wait_until;

/// Enough for each of two nodes to own some.
const SWARMS: u32 = 32;
/// The port of all peers.
const PORT: u16 = 6881;
const PROXY_PORT: u16 = 6970;

const SEEDER: &str = "10.9.0.1";
const NEIGHBOUR: &str = "10.9.0.2";
const CAMPUS_IPV4: &str = "192.0.2.5";
const CAMPUS_IPV6: &str = "2001:db8:ca::5";
const INTERNET_IPV4: &str = "198.51.100.1";
const INTERNET_IPV6: &str = "2001:db8:1::1";
const EXTERNAL: &str = "203.0.113.7";

const TRUST_LOOPBACK: &str = "announce.trusted_proxies=['127.0.0.0/8']";
const WITH_CAMPUS: &str = "announce.local_networks=['192.0.2.0/24', '2001:db8:ca::/48']";
const WITH_EXTERNAL: &str = "announce.external_ipv4=203.0.113.7";

/// Starts two nodes, each of which holds half of the swarms. Clients announce to eu-1.
fn start(settings: &[&str]) -> Cluster {
    let common = [
        TRUST_LOOPBACK,
        "rate_limit.exempt_networks=['0.0.0.0/0', '::/0']",
        "cluster.replicas_per_region=1",
        "cluster.request_timeout=2s",
    ];
    let mut cluster = Cluster::new(Network::loopback(), &[&common[..], settings].concat());
    cluster.start_node_with("eu-1", &[format!("announce.udp_proxy_listen=['{}']", proxied(&cluster))]);
    cluster.start_node("eu-2");
    cluster.wait_ready();
    cluster
}

fn proxied(cluster: &Cluster) -> SocketAddr {
    SocketAddr::new(cluster.announce("eu-1").ip(), PROXY_PORT)
}

fn peer(ip: &str) -> SocketAddr {
    SocketAddr::new(ip.parse().unwrap(), PORT)
}

fn sorted(mut peers: Vec<SocketAddr>) -> Vec<SocketAddr> {
    peers.sort();
    peers
}

fn query(swarm: u32, left: u64) -> String {
    let hash = escaped(&info_hash(swarm));
    format!("info_hash={hash}&peer_id=-TR4060-0123456789ab&port={PORT}&uploaded=0&downloaded=0&left={left}&compact=1")
}

fn over_http(cluster: &Cluster, client: &str, swarm: u32, left: u64) -> Reply {
    let target = format!("/announce?{}", query(swarm, left));
    http::get_with(cluster.announce("eu-1"), &target, &format!("x-forwarded-for: {client}\r\n"))
}

/// Announces from the IPv4 address `client`, and returns the peers in order.
fn over_udp(cluster: &Cluster, client: &str, announce: &Announce) -> Vec<SocketAddr> {
    let tracker = proxied(cluster);
    let socket = udp_client::socket(tracker);
    let header = udp_proxy::header(peer(client), tracker);
    let exchange = |request: &[u8]| {
        socket.send(&[&header[..], request].concat()).unwrap();
        let mut reply = [0; 2048];
        let length = socket.recv(&mut reply).unwrap();
        reply[header.len()..length].to_vec()
    };
    let id = u64::from_be_bytes(exchange(&head(CONNECT_MAGIC, CONNECT, 1))[8..].try_into().unwrap());
    let reply = exchange(&announce.bytes(id, 2));
    sorted(udp_client::compact(&reply[20..], 6))
}

fn leecher_in(swarm: u32) -> Announce {
    Announce { info_hash: info_hash(swarm), ..leecher(PORT) }
}

#[track_caller]
fn assert_both_nodes_served(cluster: &Cluster) {
    let forwarded = cluster.metric("eu-1", "tidings_routed_announces_total", &["route=\"region\""]);
    let replies = cluster.replies_from("eu-1", "owner");
    assert!(0.0 < forwarded && forwarded < replies, "{forwarded} of {replies} announces were forwarded");
}

#[test]
fn local_networks_get_a_private_seeder() {
    let cluster = start(&[WITH_CAMPUS]);
    for swarm in 0..SWARMS {
        over_http(&cluster, SEEDER, swarm, 0);
        assert_eq!(compact_peers(&over_http(&cluster, CAMPUS_IPV6, swarm, 1)), [peer(SEEDER)]);
        assert_eq!(compact_peers(&over_http(&cluster, CAMPUS_IPV4, swarm, 1)), [peer(SEEDER)]);
        assert_eq!(over_udp(&cluster, CAMPUS_IPV4, &leecher_in(swarm)), [peer(SEEDER)]);

        assert_eq!(compact_peers(&over_http(&cluster, INTERNET_IPV6, swarm, 1)), [peer(CAMPUS_IPV4)]);
        assert_eq!(compact_peers(&over_http(&cluster, INTERNET_IPV4, swarm, 1)), [peer(CAMPUS_IPV4)]);
        assert_eq!(over_udp(&cluster, INTERNET_IPV4, &leecher_in(swarm)), [peer(CAMPUS_IPV4)]);
    }
    assert_both_nodes_served(&cluster);
}

#[test]
fn clients_behind_one_external_address_are_separate_peers() {
    let cluster = start(&[WITH_EXTERNAL]);
    let counts = |swarm| {
        let target = format!("/scrape?info_hash={}", escaped(&info_hash(swarm)));
        let reply = http::get_with(cluster.announce("eu-1"), &target, &format!("x-forwarded-for: {SEEDER}\r\n"));
        let (_, counts) = read_scrape(&reply.body).unwrap().remove(0);
        [counts.seeders, counts.leechers]
    };
    for swarm in 0..SWARMS {
        assert_eq!(over_udp(&cluster, NEIGHBOUR, &leecher_in(swarm)), []);
        let reply = over_http(&cluster, SEEDER, swarm, 0);
        assert_eq!(compact_peers(&reply), [peer(NEIGHBOUR)]);
        assert!(reply.contains(b"11:external ip4:\xcb\x00\x71\x07"), "BEP 24");
        assert_eq!(over_udp(&cluster, NEIGHBOUR, &leecher_in(swarm)), [peer(SEEDER)]);
        assert_eq!(counts(swarm), [1, 1]);

        assert_eq!(compact_peers(&over_http(&cluster, INTERNET_IPV6, swarm, 1)), [peer(EXTERNAL)]);
        assert_eq!(compact_peers(&over_http(&cluster, INTERNET_IPV4, swarm, 1)), [peer(EXTERNAL)]);

        over_udp(&cluster, NEIGHBOUR, &Announce { event: STOPPED, ..leecher_in(swarm) });
        assert_eq!(over_udp(&cluster, INTERNET_IPV4, &leecher_in(swarm)), [peer(EXTERNAL)]);
        assert_eq!(counts(swarm), [1, 1]);
    }
    assert_both_nodes_served(&cluster);
}

#[test]
fn stale_replies_have_reachable_addresses() {
    let mut cluster = start(&[WITH_CAMPUS, WITH_EXTERNAL]);
    for swarm in 0..SWARMS {
        over_http(&cluster, SEEDER, swarm, 0);
    }
    let stored = || ["eu-1", "eu-2"].map(|node| cluster.metric(node, "tidings_swarms", &[]) as u32);
    wait_until("each swarm is on one node", || stored().iter().sum::<u32>() == SWARMS);
    for swarm in 0..SWARMS {
        over_http(&cluster, CAMPUS_IPV4, swarm, 1);
    }

    cluster.signal("eu-2", Signal::KILL);
    for swarm in 0..SWARMS {
        assert_eq!(compact_peers(&over_http(&cluster, CAMPUS_IPV4, swarm, 1)), [peer(SEEDER)]);
        let peers = over_udp(&cluster, INTERNET_IPV4, &leecher_in(swarm));
        assert!(peers.contains(&peer(EXTERNAL)) && !peers.contains(&peer(SEEDER)), "{peers:?}");
    }
    assert!(cluster.metric("eu-1", "tidings_stale_replies_total", &[]) > 0.0);
}

#[test]
fn members_get_reachable_addresses() {
    let cluster = Cluster::private(Network::loopback(), &["eu-1"], &[TRUST_LOOPBACK, WITH_CAMPUS, WITH_EXTERNAL]);
    cluster.populate("eu-1", 4, 1);
    cluster.wait_for_access("eu-1", &passkey(4), 1);
    let announce = |user, client, left| {
        let target = format!("/announce/{}?{}", passkey(user), query(1, left));
        sorted(compact_peers(&cluster.request_from(client, "eu-1", &target)))
    };
    announce(1, SEEDER, 0);
    assert_eq!(announce(2, NEIGHBOUR, 1), [peer(SEEDER)]);
    assert_eq!(announce(3, CAMPUS_IPV6, 1), [peer(SEEDER), peer(NEIGHBOUR)]);
    assert_eq!(announce(4, INTERNET_IPV4, 1), [peer(EXTERNAL)]);
}
