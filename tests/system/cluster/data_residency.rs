//! Data residency: other regions learn at most the number of a region's peers.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tidings_common::faults;
use tidings_config as config;
use tidings_testkit::canary::Canary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::node::Node;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

const SWARM: [u8; 20] = [0x5a; 20];
// Client addresses that occur nowhere else in the traffic.
const EU_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 99, 171, 205);
const US_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 99, 186, 220);

/// Announces a peer as a client of a region, and returns the peers in the reply.
fn announce(cluster: &Cluster, node: &str, client: Ipv4Addr, port: u16) -> Vec<SocketAddr> {
    let client = cluster.at(node, |addr| Client::from_address(addr, client));
    client.announce(&Announce { info_hash: SWARM, ..leecher(port) }).peers
}

fn leechers(cluster: &Cluster, node: &str) -> u32 {
    cluster.at(node, |addr| http::scrape(addr, &[SWARM])[0][2])
}

/// Runs region us with `cluster.replicate = replicate`. Region eu must count `counted` peers and learn no address.
fn check_residency(replicate: &str, counted: u32) {
    let network = Namespaces::new(&["eu", "us"]);
    network.add_address("eu", EU_CLIENT);
    network.add_address("us", US_CLIENT);
    // No keys, so that the capture sees plaintext.
    let capture = network.capture();
    let settings = ["cluster.keys_dir=off", "cluster.insecure=true", "cluster.replicas_per_region=2"];
    let mut cluster = Cluster::new(Network::Namespaces(network), &settings);
    let secret = format!("cluster.secret_file={}", cluster.dir.path().join("keys/eu-1/secret").display());
    for node in ["eu-1", "eu-2"] {
        cluster.start_node_with(node, std::slice::from_ref(&secret));
    }
    for node in ["us-1", "us-2"] {
        cluster.start_node_with(node, &[secret.clone(), format!("cluster.replicate={replicate}")]);
    }
    cluster.wait_ready();

    let eu_peer = SocketAddr::new(EU_CLIENT.into(), 7001);
    let us_peer = SocketAddr::new(US_CLIENT.into(), 7002);
    announce(&cluster, "eu-1", EU_CLIENT, 7001);
    announce(&cluster, "us-1", US_CLIENT, 7002);
    wait_until("us returns the eu peer", || announce(&cluster, "us-2", US_CLIENT, 7002) == [eu_peer]);
    wait_until("eu has the expected count", || leechers(&cluster, "eu-2") == counted);

    // A pause triggers anti-entropy. The wait outlasts both that and delta replication.
    cluster.signal("us-2", Signal::STOP);
    sleep(Duration::from_secs(3));
    cluster.signal("us-2", Signal::CONT);
    sleep(Duration::from_secs(8));
    for node in ["eu-1", "eu-2"] {
        assert!(!announce(&cluster, node, EU_CLIENT, 7001).contains(&us_peer), "{node} returns a region-local peer");
        assert_eq!(leechers(&cluster, node), counted, "{node}");
        assert_eq!(cluster.metric(node, "tidings_data_residency_violations_total", &[]), 0.0);
    }
    assert_converges("us still returns the eu peer", vec![eu_peer], || announce(&cluster, "us-1", US_CLIENT, 7002));

    // The setting must match within a region, regardless of other regions.
    let (status, log) = cluster.run_until_exit("eu-3", &[secret, format!("cluster.replicate={replicate}")]);
    assert!(status.code() == Some(2) && log.contains("cluster.replicate"), "{status}: {log}");

    // Losing the region does not expose its peers either.
    for node in ["us-1", "us-2"] {
        cluster.signal(node, Signal::KILL);
    }
    assert!(!announce(&cluster, "eu-1", EU_CLIENT, 7001).contains(&us_peer));
    let seen = capture.finish();
    let found = |client: SocketAddr| Canary { address: client.ip(), peer_id: leecher(0).peer_id }.find_in(&seen);
    assert!(found(eu_peer).contains(&"address in bytes"), "the capture missed the replicated peer");
    let mut figures = Figures::default();
    let found = found(us_peer);
    println!("encodings of the region-local peer in the capture: {found:?}");
    figures.zero(&format!("leaks with replicate = {replicate}"), found.len() as u64);
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, ip"]
fn replicate_counts_leaks_no_peers() {
    check_residency("counts", 2);
}

#[test]
#[ignore = "needs root, ip"]
fn replicate_none_leaks_no_peers_or_counts() {
    check_residency("none", 1);
}

#[test]
#[ignore = "needs fault-injection"]
fn violations_are_rejected_and_counted() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.start_node("eu-1");
    // us-1 runs in this process, where the fault can be enabled.
    faults::VIOLATE_RESIDENCY.set(true);
    let settings = config::load(Some(&cluster.config("us-1")), [], &["cluster.replicate=counts".to_owned()]).unwrap();
    let node = Node::start(settings);
    wait_until("the nodes see each other", || cluster.members_up("eu-1") == 2);
    announce(&cluster, "us-1", Ipv4Addr::new(127, 0, 0, 1), 7002);
    wait_until("the record is rejected", || {
        cluster.metric("eu-1", "tidings_data_residency_violations_total", &[]) > 0.0
    });
    assert_eq!(announce(&cluster, "eu-1", Ipv4Addr::new(127, 0, 0, 1), 7001), []);
    node.stop();
    faults::VIOLATE_RESIDENCY.set(false);
}
