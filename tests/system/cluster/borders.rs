//! A region that keeps its peers: other regions learn at most how many there are.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use tidings_common::clock::SystemClock;
use tidings_common::config;
use tidings_common::faults;
use tidings_node::server::Node;
use tidings_testkit::canary::Canary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::namespace;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::skipped::skipped;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{settles_at, wait_until};

const SWARM: [u8; 20] = [0x5a; 20];
/// The clients, with addresses that nothing else uses.
const EU: Ipv4Addr = Ipv4Addr::new(10, 99, 171, 205);
const US: Ipv4Addr = Ipv4Addr::new(10, 99, 186, 220);

/// Announces a peer as a client of a region, and returns the peers in the reply.
fn announce(cluster: &Cluster, node: &str, client: Ipv4Addr, port: u16) -> Vec<SocketAddr> {
    let region = node.split_once('-').unwrap().0;
    let tracker = cluster.announce(node);
    cluster.network.enter(region, || {
        let client = Client::from_address(tracker, client);
        client.announce(&Announce { info_hash: SWARM, ..leecher(port) }).peers
    })
}

fn leechers(cluster: &Cluster, node: &str) -> u32 {
    let region = node.split_once('-').unwrap().0;
    cluster.network.enter(region, || http::scrape(cluster.announce(node), &[SWARM])[0][2])
}

fn between(replicate: &str, counted: u32) {
    let network = Namespaces::new(&["eu", "us"]);
    network.add_address("eu", EU);
    network.add_address("us", US);
    // Without keys, so that the traffic between the regions is not encrypted.
    let capture = network.capture();
    let settings = ["cluster.keys=off", "cluster.insecure=true", "cluster.replicas_per_region=2"];
    let mut cluster = Cluster::new(Network::Namespaces(network), &settings);
    let secret = format!("cluster.secret_file={}", cluster.dir.path().join("keys/eu-1/secret").display());
    for node in ["eu-1", "eu-2"] {
        cluster.start_node_with(node, std::slice::from_ref(&secret));
    }
    for node in ["us-1", "us-2"] {
        cluster.start_node_with(node, &[secret.clone(), format!("cluster.replicate={replicate}")]);
    }
    cluster.wait_ready();

    let (there, here) = (SocketAddr::new(EU.into(), 7001), SocketAddr::new(US.into(), 7002));
    announce(&cluster, "eu-1", EU, 7001);
    announce(&cluster, "us-1", US, 7002);
    wait_until("the region knows all peers", || announce(&cluster, "us-2", US, 7002) == [there]);
    wait_until("the others count what they may", || leechers(&cluster, "eu-2") == counted);

    // A pause makes nodes compare their copies; the wait is longer than deltas and comparisons take.
    cluster.signal("us-2", Signal::STOP);
    sleep(Duration::from_secs(3));
    cluster.signal("us-2", Signal::CONT);
    sleep(Duration::from_secs(8));
    for node in ["eu-1", "eu-2"] {
        assert!(!announce(&cluster, node, EU, 7001).contains(&here), "{node} returns a peer that should stay");
        assert_eq!(cluster.metric(node, "tidings_border_violations_total", &[]), 0.0);
    }
    settles_at("the region still knows all peers", vec![there], || announce(&cluster, "us-1", US, 7002));

    // All nodes of a region need the same setting, whatever those of other regions have.
    let (status, log) = cluster.run_to_end("eu-3", &[secret, format!("cluster.replicate={replicate}")]);
    assert!(status.code() == Some(2) && log.contains("cluster.replicate"), "{status}: {log}");

    // Without its nodes, the region's peers are still not returned beyond the border.
    ["us-1", "us-2"].into_iter().for_each(|node| cluster.signal(node, Signal::KILL));
    assert!(!announce(&cluster, "eu-1", EU, 7001).contains(&here));
    let seen = capture.finish();
    let found = |client: SocketAddr| Canary { address: client.ip(), peer_id: leecher(0).peer_id }.found(&seen);
    assert!(found(there).contains(&"address in bytes"), "the capture sees peers that may cross");
    let (mut figures, found) = (Figures::default(), found(here));
    println!("of a peer that should stay, the capture has {found:?}");
    figures.none(&format!("traces of a peer that leave a region with replicate = {replicate}"), found.len() as u64);
    figures.verdict();
}

#[test]
fn peers_stay_in_a_region_that_shares_their_number() {
    if let Some(missing) = namespace::missing() {
        return skipped("peers_stay_in_a_region_that_shares_their_number", &missing);
    }
    between("counts", 2);
}

#[test]
fn nothing_leaves_a_region_that_shares_nothing() {
    if let Some(missing) = namespace::missing() {
        return skipped("nothing_leaves_a_region_that_shares_nothing", &missing);
    }
    between("none", 1);
}

#[test]
fn a_node_that_sends_what_should_stay_is_refused_and_counted() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.start_node("eu-1");
    // This node runs in the test's process, where the fault can be turned on.
    faults::SHARE_STAYING.set(true);
    let settings = config::load(Some(&cluster.config("us-1")), [], &["cluster.replicate=counts".to_owned()]).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let node = runtime.block_on(Node::start(settings, Arc::new(SystemClock::start()), None)).unwrap();
    wait_until("the nodes see each other", || {
        let status = cluster.try_status("eu-1");
        status.is_some_and(|status| {
            status["members"].as_array().unwrap().iter().all(|it| it["state"] == "up")
                && status["members"].as_array().unwrap().len() == 2
        })
    });
    announce(&cluster, "us-1", Ipv4Addr::new(127, 0, 0, 1), 7002);
    wait_until("it is refused", || cluster.metric("eu-1", "tidings_border_violations_total", &[]) > 0.0);
    assert_eq!(announce(&cluster, "eu-1", Ipv4Addr::new(127, 0, 0, 1), 7001), []);
    runtime.block_on(node.stop());
    faults::SHARE_STAYING.set(false);
}
