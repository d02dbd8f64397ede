//! Routine work leaves no error in the traces, even if every announce is traced. [`Cluster::routine`] checks that.

use std::thread::sleep;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::load::Load;
use tidings_testkit::load_report::{COOLDOWN, MAX_LOAD_SECS};
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::wait_until;

use crate::private::info_hash;
use crate::private::load::Load as PrivateLoad;

/// By default, only a few of the requests that meet a starting or stopping node have spans.
const TRACE_ALL: &str = "telemetry.sample_ratio=1";

/// Restarts each node, and then has eu-3 join and leave.
fn operate(cluster: &mut Cluster, nodes: &[&str]) {
    for node in nodes {
        cluster.relaunch(node, &[]);
        cluster.wait_ready();
    }
    cluster.launch_nodes(&["eu-3"]);
    cluster.try_run("eu-3", "cluster leave", "").unwrap();
    assert!(cluster.wait_for_exit("eu-3").success());
    cluster.wait_ready_at(nodes);
}

fn operate_public(nodes: &[&str]) {
    let mut cluster = Cluster::new(Network::loopback(), &[TRACE_ALL]).routine();
    cluster.launch_nodes(nodes);
    let args = format!(
        "--mode open --rate 300 --duration {MAX_LOAD_SECS}s --peers 40000 --swarms 1000 --sources 120 --failover"
    );
    let load = Load::start(&cluster, "eu", nodes, nodes, &format!("{args} --distribution uniform"));
    cluster.wait_for_peers("eu-1", 100);
    operate(&mut cluster, nodes);
    sleep(COOLDOWN);
    let mut figures = Figures::default();
    load.interrupt().check(&mut figures, 0);
    figures.assert_passed();
}

fn operate_private(nodes: &[&str]) {
    let mut cluster = Cluster::private(Network::loopback(), &[], &[TRACE_ALL]).routine();
    cluster.launch_nodes(nodes);
    cluster.populate("eu-1", 8, 20);
    cluster.wait_for_user(8, 20);
    let load = PrivateLoad::start(&cluster, nodes, 8, 1..=20);
    operate(&mut cluster, nodes);
    load.finish(&Figures::default());
}

#[test]
#[ignore = "slow"]
fn two_nodes_in_each_region() {
    operate_public(&["eu-1", "eu-2", "us-1", "us-2"]);
}

#[test]
#[ignore = "slow"]
fn one_node_in_each_region() {
    operate_public(&["eu-1", "us-1", "ap-1"]);
}

#[test]
#[ignore = "slow"]
fn whole_cluster_stops_and_starts() {
    const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::new(Network::loopback(), &[TRACE_ALL]).routine();
    cluster.launch_nodes(&NODES);
    let client = cluster.client("eu-1");
    let announce = |torrent| Announce { info_hash: info_hash(torrent), ..leecher(6881) };
    for node in ["us-1", "eu-2"] {
        cluster.stop(node);
        // The changes for the stopped nodes are still queued when the next one stops.
        client.announce_all(10, (0..50).map(announce));
    }
    cluster.stop("eu-1");

    for node in NODES {
        cluster.launch(node, &[]);
    }
    let scrape = format!("/scrape?info_hash={}", http::escaped(&info_hash(1)));
    wait_until("the cluster is ready", || {
        let _ = http::try_get(cluster.announce("eu-1"), &scrape);
        cluster.is_ready("eu-1")
    });
}

#[test]
#[ignore = "slow"]
fn private_tracker_of_two_nodes() {
    operate_private(&["eu-1", "eu-2"]);
}
