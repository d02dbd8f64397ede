//! Starts, stops and leaves while a port is closed or a list is out of date.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::acl::run_acl;
use super::downloads::{download, downloads};
use super::lists::{announce, is_ready, joined, narrow_network, torrent, wait_for_loading};
use crate::hosts::Host;

const RPC: [&str; 4] = ["-p", "tcp", "--dport", "7072"];
const GOSSIP: [&str; 4] = ["-p", "udp", "--dport", "7071"];

fn two_regions() -> Network {
    Network::Namespaces(Namespaces::new(&["eu", "us"]))
}

/// Appends (`-A`) or deletes (`-D`) a rule that drops the traffic of a chain to a port of us-1.
fn firewall(network: &Network, action: &str, chain: &str, port: [&str; 4]) {
    network.namespaces().iptables("us", &[&[action, chain][..], &port, &["-j", "DROP"]].concat());
}

fn deny(number: u32) -> String {
    format!("acl add denied-torrents {}", hex::encode(torrent(number)))
}

fn is_served(cluster: &Cluster, node: &str, number: u32) -> bool {
    announce(cluster, node, &Announce { info_hash: torrent(number), ..leecher(6881) }).is_served()
}

#[test]
#[ignore = "needs root, ip"]
fn host_that_has_missed_an_import_returns_with_all_counts() {
    let mut cluster =
        Cluster::new(narrow_network(), &["acl.mode=allow", "announce.interval=2s", "announce.peer_ttl=6s"]);
    cluster.launch_nodes(&["eu-1", "us-1"]);
    run_acl(&cluster, "eu-1", &["add", "allowed-torrents", &hex::encode(torrent(0))]);
    cluster.stop("us-1");
    let list = cluster.data_dir("eu-1").join("import");
    fs::write(&list, String::from_iter((0..40_000).map(|number| hex::encode(torrent(number)) + "\n"))).unwrap();
    run_acl(&cluster, "eu-1", &["import", "allowed-torrents", list.to_str().unwrap()]);
    for step in (1..=200).flat_map(|number| download(torrent(number), 6881)) {
        assert!(announce(&cluster, "eu-1", &step).is_served());
    }
    sleep(Duration::from_secs(15));

    cluster.launch("us-1", &[]);
    cluster.wait_for_readyz("us-1");
    cluster.signal("eu-1", rustix::process::Signal::KILL);
    assert_converges("downloads", 200.0, || downloads(&cluster, "us-1"));
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn last_copy_of_the_lists_stays_until_another_node_has_it() {
    let mut cluster = Cluster::new(two_regions(), &["cluster.leave_timeout=5s"]);
    cluster.launch_nodes(&["eu-1"]);
    cluster.try_run("eu-1", &deny(0), "").unwrap();
    for chain in ["INPUT", "OUTPUT"] {
        firewall(&cluster.network, "-A", chain, RPC);
    }
    cluster.launch("us-1", &joined(&cluster));
    wait_until("eu-1 knows us-1", || !cluster.member("eu-1", "us-1").is_null());

    let error = cluster.try_run("eu-1", "cluster leave", "").unwrap_err();
    assert!(error.contains("this node stays") && error.contains("access lists"), "{error}");
    assert!(is_served(&cluster, "eu-1", 1));
    assert!(cluster.try_run("eu-1", &deny(1), "").unwrap_err().contains("not yet in force on us-1"));
    cluster.relaunch("eu-1", &[]);

    for chain in ["INPUT", "OUTPUT"] {
        firewall(&cluster.network, "-D", chain, RPC);
    }
    cluster.wait_ready();
    cluster.try_run("eu-1", "cluster leave", "").unwrap();
    assert_converges("its state", "left".into(), || cluster.member("us-1", "eu-1")["state"].clone());
    assert_eq!(cluster.json("us-1", "acl show")["lists"][0]["entries"], 2);
}

#[test]
fn joiner_starts_with_the_lists() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let token = eu.init("");
    wait_until("the issuer has its lists", || eu.run("acl show").0 == 0);
    eu.succeed(&deny(0));
    us.succeed(&us.setup(&format!("join --token {token}")));
    eu.kill();
    us.start();
    let reply = |number| http::get(us.addr(6969), &Announce { info_hash: torrent(number), ..leecher(6881) }.target());
    assert!(reply(0).contains(b"does not serve this torrent") && reply(1).is_served());
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn change_travels_over_the_only_direction_that_works() {
    let mut cluster = Cluster::new(two_regions(), &[]);
    cluster.launch_nodes(&["eu-1", "us-1"]);
    cluster.stop("us-1");
    firewall(&cluster.network, "-A", "INPUT", RPC);
    cluster.launch("us-1", &[]);
    wait_until("us-1 reaches eu-1", || cluster.members_up("us-1") == 2);
    for (number, from, to) in [(0, "eu-1", "us-1"), (1, "us-1", "eu-1")] {
        cluster.try_run(from, &deny(number), "").unwrap();
        wait_until("the torrent is denied", || !is_served(&cluster, to, number));
    }
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn empty_node_is_not_ready_while_a_seed_with_data_answers_on_its_other_port() {
    let mut cluster = Cluster::new(two_regions(), &[]);
    cluster.launch_nodes(&["eu-1"]);
    cluster.try_run("eu-1", &deny(0), "").unwrap();
    for chain in ["INPUT", "OUTPUT"] {
        firewall(&cluster.network, "-A", chain, GOSSIP);
    }
    let started = Instant::now();
    cluster.launch("us-1", &[format!("cluster.seeds=[\"{}\"]", cluster.gossip("eu-1"))]);
    wait_for_loading(&cluster, "us-1", "has data and answers over TCP");
    sleep(Duration::from_secs(13).saturating_sub(started.elapsed()));
    assert!(!is_ready(&cluster, "us-1") && is_served(&cluster, "us-1", 1));

    for chain in ["INPUT", "OUTPUT"] {
        firewall(&cluster.network, "-D", chain, GOSSIP);
    }
    cluster.wait_for_readyz("us-1");
    assert!(!is_served(&cluster, "us-1", 0));
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn empty_joiners_do_not_trust_each_other_before_their_link_has_connected() {
    let mut cluster = Cluster::new(two_regions(), &["cluster.issuer=127.0.0.1:7073"]);
    firewall(&cluster.network, "-A", "INPUT", RPC);
    cluster.launch("us-1", &[]);
    cluster.launch("eu-1", &[]);
    wait_until("us-1 reaches eu-1", || cluster.members_up("us-1") == 2);
    sleep(Duration::from_secs(3));
    wait_for_loading(&cluster, "eu-1", "has not reached the cluster that it has joined");
}
