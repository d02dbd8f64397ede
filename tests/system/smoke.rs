//! The mission in a minute: three tracker processes in two regions gossip, route, replicate and fail over.
//!
//! These tests need nothing but loopback, and assert no latency. The smoke set also has a join by token
//! (`cluster::join`), the demo, one OTLP trace across nodes (`tests/it/traces`) and a few simulation seeds.

use std::net::SocketAddr;
use std::path::PathBuf;

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::wait_until;

use crate::private::{info_hash, passkey, target};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
/// Enough for each node of a region to own some.
const SWARMS: u32 = 40;
/// Lets unoptimised nodes on a busy machine answer each other in time.
const LONG_TIMEOUT: &str = "cluster.request_timeout=2s";

/// Announces a peer on `port` to each swarm, and returns its address.
fn announce_all(cluster: &Cluster, node: &str, port: u16) -> SocketAddr {
    let client = Client::new(cluster.announce(node));
    for swarm in 0..SWARMS {
        client.announce(&Announce { info_hash: info_hash(swarm), ..leecher(port) });
    }
    // The client binds to the node's address.
    SocketAddr::new(cluster.announce(node).ip(), port)
}

/// Returns the number of swarms in which a node does not return `peer` to another client.
fn missing(cluster: &Cluster, node: &str, peer: SocketAddr) -> usize {
    let client = Client::new(cluster.announce(node));
    let peers = |swarm| client.announce(&Announce { info_hash: info_hash(swarm), ..leecher(9) }).peers;
    (0..SWARMS).filter(|swarm| !peers(*swarm).contains(&peer)).count()
}

/// Asserts that a node has answered every announce from a copy in its own region.
#[track_caller]
fn assert_served_in_region(cluster: &Cluster, node: &str) {
    let elsewhere = ["remote_region", "stale"].map(|source| cluster.replies_from(node, source));
    assert_eq!(elsewhere, [0.0; 2], "replies of {node} from another region, and stale ones");
}

#[test]
fn nodes_discover_each_other_by_gossip() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let seeds = [format!("cluster.seeds=['{}']", cluster.gossip("eu-1"))];
    for node in NODES {
        cluster.start_node_with(node, &seeds);
    }
    // eu-2 and us-1 know each other only through eu-1.
    cluster.wait_ready();
}

#[test]
fn any_node_routes_an_announce_to_its_owner() {
    let cluster = Cluster::start(&NODES[..2], &["cluster.replicas_per_region=1", LONG_TIMEOUT]);
    let peer = announce_all(&cluster, "eu-1", 6881);
    let stored = || ["eu-1", "eu-2"].map(|node| cluster.metric(node, "tidings_swarms", &[]) as u32);
    wait_until("each swarm is on one node", || stored().iter().sum::<u32>() == SWARMS);
    assert!(!stored().contains(&0), "one node owns all swarms");
    assert_eq!(missing(&cluster, "eu-2", peer), 0);
}

#[test]
fn peers_replicate_to_another_region_and_outlive_their_own() {
    let mut cluster = Cluster::start(&NODES, &[LONG_TIMEOUT]);
    let peer = announce_all(&cluster, "eu-1", 6881);
    wait_until("us-1 stores the peers", || cluster.metric("us-1", "tidings_peers", &[]) as u32 == SWARMS);
    assert_eq!(cluster.metric("us-1", "tidings_cluster_pulled_records_total", &[]), 0.0, "the peers came by repair");

    cluster.signal("eu-1", Signal::KILL);
    cluster.signal("eu-2", Signal::KILL);
    assert_eq!(missing(&cluster, "us-1", peer), 0);
}

#[test]
fn replica_takes_over_from_a_killed_owner() {
    kill_an_owner(binary());
}

/// Asserts that a cluster of `binary` loses no replicated peer when an owner is killed.
pub fn kill_an_owner(binary: PathBuf) {
    let mut cluster = Cluster::new(Network::loopback(), &[LONG_TIMEOUT]);
    cluster.binary = binary;
    cluster.start_nodes(&NODES);
    let peer = announce_all(&cluster, "eu-1", 6881);
    wait_until("eu-2 stores the peers", || cluster.metric("eu-2", "tidings_peers", &[]) as u32 == SWARMS);

    cluster.signal("eu-1", Signal::KILL);
    assert_eq!(missing(&cluster, "eu-2", peer), 0);
    assert_served_in_region(&cluster, "eu-2");
    wait_until("the failover is logged", || cluster.log("eu-2").contains("its partitions failed over"));
}

#[test]
fn replica_answers_for_a_paused_owner_which_then_catches_up() {
    // Two nodes, so that only the replica has the peers.
    let mut cluster = Cluster::start(&NODES[..2], &[]);
    let before = announce_all(&cluster, "eu-1", 6881);
    wait_until("eu-2 stores the peers", || cluster.metric("eu-2", "tidings_peers", &[]) as u32 == SWARMS);

    cluster.signal("eu-1", Signal::STOP);
    assert_eq!(missing(&cluster, "eu-2", before), 0);
    assert!(cluster.replies_from("eu-2", "replica") > 0.0);
    let meanwhile = announce_all(&cluster, "eu-2", 6882);

    cluster.resume("eu-1");
    wait_until("eu-1 returns the newer peers", || missing(&cluster, "eu-1", meanwhile) == 0);
}

#[test]
fn private_credit_survives_a_kill() {
    let mut cluster = Cluster::private(Network::loopback(), &NODES[..2], &[LONG_TIMEOUT]);
    cluster.populate("eu-1", 1, 1);
    cluster.wait_for_access("eu-2", &passkey(1), 1);
    assert!(cluster.failure("eu-1", &target(&passkey(2), 1, "")).is_some(), "an unknown passkey is served");
    for rest in ["&event=started", "&uploaded=1000"] {
        assert_eq!(cluster.failure("eu-1", &target(&passkey(1), 1, rest)), None);
    }

    cluster.signal("eu-1", Signal::KILL);
    let uploaded = || cluster.json("eu-2", "private user list")[0]["totals"]["uploaded"].clone();
    assert_eq!(uploaded(), 1000);
    assert_eq!(cluster.failure("eu-2", &target(&passkey(1), 1, "&uploaded=1500")), None);
    assert_eq!(uploaded(), 1500);
}
