//! No host dominates a swarm, and large honest hosts fit.

use std::net::Ipv6Addr;

use tidings_testkit::http::{self, Reply, compact_peers};
use tidings_testkit::node::Node;
use tidings_testkit::udp_client::{Announce, leecher};

use super::settings;

const SEEDER: u8 = 0;
const LEECHER: u8 = 1;

fn node() -> Node {
    let mut settings = settings();
    settings.announce.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    Node::start(settings)
}

fn announce(node: &Node, client: &str, port: u16, left: u8) -> Reply {
    let announce = Announce { left: left.into(), event: 0, num_want: 50, ..leecher(port) };
    http::announce_for(client, node.http(), &announce)
}

#[test]
fn host_with_600_ports_gets_a_tenth_of_a_reply() {
    const HONEST_PORT: u16 = 6881;
    let node = node();
    for port in 1001..=1600 {
        announce(&node, "203.0.113.1", port, SEEDER);
    }
    for host in 0..60 {
        announce(&node, &format!("198.18.{host}.1"), HONEST_PORT, SEEDER);
    }
    for _ in 0..30 {
        let peers = compact_peers(&announce(&node, "192.0.2.1", HONEST_PORT, LEECHER));
        assert_eq!(peers.len(), 50);
        assert!(peers.iter().filter(|peer| peer.port() != HONEST_PORT).count() <= 5, "{peers:?}");
    }
}

#[test]
fn classroom_in_one_network_gets_its_late_seeder() {
    let node = node();
    let machine = |number| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number);
    for number in 1..=256 {
        announce(&node, &machine(number).to_string(), 6881, LEECHER);
    }
    let seeder = machine(1_000);
    announce(&node, &seeder.to_string(), 6881, SEEDER);
    for number in 1..=256 {
        let reply = announce(&node, &machine(number).to_string(), 6881, LEECHER);
        assert!(reply.contains(b"6:peers6900:"), "machine {number} did not get 50 peers");
        assert!(reply.contains(&seeder.octets()), "machine {number} did not get the seeder");
    }
}
