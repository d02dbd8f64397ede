//! Announces that succeed, but do not bring the peers that a client needs. No node is at fault.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, HASH, leecher};
use tidings_testkit::wait::wait_until;

use super::{Fault, assert_line, populate, public, run, wait_for_line, waterfall};
use crate::private::info_hash;

/// Lets clients on loopback have any address.
const BEHIND_PROXY: &str = "announce.trusted_proxies=[\"127.0.0.0/8\"]";
const LEECHER: &str = "203.0.113.9";

/// A client's announce, with the number of bytes that it has `left`.
struct Peer<'a> {
    ip: &'a str,
    port: u16,
    left: i64,
}

impl<'a> Peer<'a> {
    fn leecher(ip: &'a str) -> Self {
        Self { ip, port: 6881, left: 1 }
    }

    fn seeder(ip: &'a str) -> Self {
        Self { left: 0, ..Self::leecher(ip) }
    }

    fn announce(&self, cluster: &Cluster, node: &str, info_hash: &[u8; 20]) -> Vec<SocketAddr> {
        let announce = Announce { info_hash: *info_hash, left: self.left, event: 0, ..leecher(self.port) };
        http::compact_peers(&http::announce_for(self.ip, cluster.announce(node), &announce))
    }
}

/// Returns the first pseudonym in `text`.
#[track_caller]
fn pseudonym(text: &str) -> &str {
    &text[text.find("keyed-").unwrap_or_else(|| panic!("no pseudonym in\n{text}"))..][..22]
}

#[test]
#[ignore = "slow"]
fn one_host_is_most_of_a_swarm() {
    let crowd = "198.51.100.7";
    let cluster = public(Network::loopback(), &["eu-1", "eu-2"], &[BEHIND_PROXY]);
    for port in 2000..2193 {
        Peer { port, ..Peer::leecher(crowd) }.announce(&cluster, "eu-1", &HASH);
    }
    for ip in ["198.18.1.1", "198.18.2.1", LEECHER] {
        Peer::leecher(ip).announce(&cluster, "eu-1", &HASH);
    }
    let mut fault = Fault::planted("one host is most of a swarm");
    let hash = hex::encode(HASH);
    let text = fault.is_named(&cluster, "eu-2", &format!("lookup {hash}"), &["one host", crowd, "193 of 196 peers"]);
    assert_line(&text, &["a new IPv4 leecher on the internet gets 8 of 196 peers"]);
    assert_line(&text, &["188 withheld: share"]);
    let name = pseudonym(&text);
    for path in ["/api/v1/lookup", "/console/lookup"] {
        let without_token = cluster.get("eu-1", &format!("{path}?subject={hash}")).unwrap();
        assert!(without_token.contains(name) && !without_token.contains(crowd), "{without_token}");
    }
    let text = wait_for_line(&cluster, "eu-1", &format!("lookup {crowd}"), &[&hash, "leecher", "and 192 more"]);
    assert_eq!(pseudonym(&text), name);

    // The explanation agrees with a real reply, and has not added a peer.
    let pair = format!("lookup {LEECHER} {hash}");
    let text = wait_for_line(&cluster, "eu-2", &pair, &["its IPv4 leecher on port 6881 gets 7 of 196 peers"]);
    assert_line(&text, &["1 withheld: itself"]);
    assert_eq!(Peer::leecher(LEECHER).announce(&cluster, "eu-2", &HASH).len(), 7);

    assert_eq!(run(&cluster, "eu-1", &format!("acl add blocked-networks {crowd}/32 --reason test")).0, 0);
    wait_for_line(&cluster, "eu-2", &pair, &["193 withheld: blocked"]);
    wait_for_line(&cluster, "eu-2", &format!("lookup {hash} {crowd}"), &["gets no peers, because of blocked_network"]);
    fault.blames_only(&cluster, "eu-1", &[]);
}

#[test]
#[ignore = "slow"]
fn only_seeder_has_a_private_address() {
    let seeder = "192.168.1.2";
    let cluster = public(Network::loopback(), &["eu-1", "eu-2"], &[BEHIND_PROXY]);
    Peer::seeder(seeder).announce(&cluster, "eu-1", &HASH);
    assert_eq!(Peer::leecher(LEECHER).announce(&cluster, "eu-2", &HASH), []);
    let mut fault = Fault::planted("private seeder");
    let lookup = format!("lookup {}", hex::encode(HASH));
    let text = fault.is_named(
        &cluster,
        "eu-2",
        &lookup,
        &["IPv4 leecher on the internet gets 1 of 2 peers, and never a seeder"],
    );
    assert_line(&text, &["the only seeder", "private_address", "announce.external_ipv4"]);
    assert!(!text.contains(seeder) && !text.contains(LEECHER), "{text}");
    wait_for_line(
        &cluster,
        "eu-2",
        &format!("lookup {seeder}"),
        &["seeder", "192.168.1.2 port 6881", "private address"],
    );
    wait_for_line(&cluster, "eu-2", &format!("{lookup} 192.168.1.3"), &["not in the swarm", "gets 2 of 2 peers."]);
    fault.blames_only(&cluster, "eu-1", &[]);

    let cluster =
        public(Network::loopback(), &["us-1", "us-2"], &[BEHIND_PROXY, "announce.external_ipv4=198.51.100.1"]);
    Peer::seeder(seeder).announce(&cluster, "us-1", &HASH);
    let text = wait_for_line(&cluster, "us-1", &lookup, &["IPv4 leecher on the internet gets 1 of 1 peers."]);
    assert!(!text.contains("private_address"), "{text}");
}

#[test]
#[ignore = "slow"]
fn seeder_announces_another_info_hash() {
    let seeder = "198.51.100.7";
    let cluster = public(Network::loopback(), &["eu-1", "eu-2", "eu-3"], &[BEHIND_PROXY]);
    let others: Vec<[u8; 20]> = (1..=12).map(info_hash).collect();
    for other in &others {
        Peer::seeder(seeder).announce(&cluster, "eu-1", other);
    }
    assert_eq!(Peer::leecher(LEECHER).announce(&cluster, "eu-2", &HASH), []);
    let mut fault = Fault::planted("wrong info hash");
    let hash = hex::encode(HASH);
    fault.is_named(&cluster, "eu-3", &format!("lookup {hash}"), &["the swarm has no seeder"]);
    // No node holds all partitions, and each swarm is listed once.
    for other in others.iter().map(hex::encode) {
        let text = wait_for_line(&cluster, "eu-3", &format!("lookup {seeder}"), &[&other, "seeder", " ago", "1 / 0"]);
        assert_eq!(text.matches(&other).count(), 1, "{text}");
        assert!(!text.contains(&hash), "{text}");
    }
    let pair = format!("lookup {hash} {seeder}");
    let text = fault.is_named(&cluster, "eu-3", &pair, &[&hex::encode(others[0]), "seeder"]);
    assert_line(&text, &["it is not in the swarm"]);
    for query in [format!("subject={seeder}"), format!("subject={hash}&with={seeder}")] {
        let body = cluster.get("eu-1", &format!("/api/v1/lookup?{query}")).unwrap();
        assert!(body.contains("\"status\": 401"), "{query} needs the token: {body}");
    }

    Peer::seeder(seeder).announce(&cluster, "eu-1", &HASH);
    wait_for_line(&cluster, "eu-3", &pair, &["its IPv4 seeder on port 6881 gets 1 of 2 peers"]);
    fault.blames_only(&cluster, "eu-1", &[]);
}

#[test]
#[ignore = "slow"]
fn spans_explain_replies_under_one_pseudonym() {
    let cluster = public(Network::loopback(), &["eu-1", "eu-2"], &[BEHIND_PROXY, "telemetry.sample_ratio=1"]);
    Peer::seeder("192.168.1.2").announce(&cluster, "eu-1", &HASH);
    let lookup = format!("lookup {LEECHER}");
    let mut names = BTreeSet::new();
    for node in ["eu-1", "eu-2"] {
        Peer::leecher(LEECHER).announce(&cluster, node, &HASH);
        names.insert(pseudonym(&run(&cluster, node, &lookup).1).to_owned());
        wait_until("the owner's span has arrived", || {
            let trace = waterfall(&cluster, "eu-1", &lookup, &["announce", node]);
            names.insert(pseudonym(&trace).to_owned());
            let attributes =
                ["peers_withheld=itself:1,private_address:1", "swarm.peers=2", "interval.reason=no_seeder"];
            attributes.iter().all(|attribute| trace.contains(attribute))
        });
    }
    assert_eq!(names.len(), 1, "{names:?}");
}

#[test]
#[ignore = "slow"]
fn answers_for_a_user() {
    let cluster = Cluster::private(Network::loopback(), &["eu-1", "eu-2"], &[]);
    populate(&cluster, "eu-1", 1);
    let [registered, unknown] = [1, 2].map(|torrent| format!("lookup user1 {}", hex::encode(info_hash(torrent))));
    wait_for_line(&cluster, "eu-2", &registered, &["gets no peers, because the swarm has none"]);
    wait_for_line(&cluster, "eu-2", &unknown, &["gets no peers, because of unregistered_torrent"]);
    assert_eq!(run(&cluster, "eu-2", "private user set user1 --access disabled").0, 0);
    wait_for_line(&cluster, "eu-2", &registered, &["gets no peers, because of disabled_user"]);
    assert_eq!(run(&cluster, "eu-2", "lookup user1 127.0.0.1").0, 2);
}
