//! Requests that need data from other nodes than the one that receives them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tidings_protocol::client::read_scrape;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http::{self, Connection};
use tidings_testkit::wait::assert_converges;

/// Each node holds two thirds of the partitions.
const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
const TORRENTS: u8 = 100;
const SETTINGS: [&str; 3] =
    ["announce.full_scrape=true", "announce.public_stats=true", "announce.trusted_proxies=['127.0.0.0/8']"];
const IPV4: &str = "198.51.100.1";
const IPV6: &str = "2001:db8::1";

/// Announces on behalf of `client`.
fn announce(node: SocketAddr, torrent: u8, client: &str, rest: &str) -> http::Reply {
    http::get_with(node, &http::announce_target(&[torrent; 20], 6881, rest), &format!("x-forwarded-for: {client}\r\n"))
}

/// Uses HTTP/1.0, so that the body is not chunked.
fn full_scrape(node: SocketAddr, client: &str) -> BTreeSet<u8> {
    let body = &Connection::open(node).full_scrape(&format!("x-forwarded-for: {client}\r\n")).unwrap().body;
    let files = read_scrape(body).unwrap_or_else(|error| panic!("{error}: {}", body.escape_ascii()));
    files.iter().map(|(info_hash, _)| info_hash[0]).collect()
}

fn torrents(node: SocketAddr) -> u64 {
    http::get(node, "/stats.json").json()["torrents"].as_u64().unwrap()
}

#[test]
#[ignore = "slow"]
fn every_node_sees_all_dual_stack_torrents() {
    let cluster = Cluster::start(&NODES, &SETTINGS);
    let nodes = NODES.map(|node| cluster.announce(node));
    for torrent in 0..TORRENTS {
        announce(nodes[0], torrent, IPV4, "");
    }
    for node in nodes {
        let finds_ipv4_peer = |torrent: &u8| {
            http::compact_peers(&announce(node, *torrent, IPV6, "")) == [SocketAddr::new(IPV4.parse().unwrap(), 6881)]
        };
        assert_converges("IPv6 announces with the IPv4 peer", TORRENTS.into(), || {
            (0..TORRENTS).filter(finds_ipv4_peer).count() as u64
        });
    }
    for (node, client) in nodes.iter().flat_map(|node| [(*node, IPV4), (*node, IPV6)]) {
        assert_converges("torrents in a full scrape", TORRENTS.into(), || full_scrape(node, client).len() as u64);
    }
    assert_converges("torrents in the statistics", TORRENTS.into(), || torrents(nodes[0]));

    for (torrent, client) in (0..TORRENTS).flat_map(|torrent| [(torrent, IPV4), (torrent, IPV6)]) {
        announce(nodes[1], torrent, client, "&event=stopped");
    }
    assert_converges("torrents in a full scrape", 0, || full_scrape(nodes[2], IPV4).len() as u64);
    assert_converges("torrents in the statistics", 0, || torrents(nodes[2]));
}
