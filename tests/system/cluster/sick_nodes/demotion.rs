//! A starved node gives up its clients, and keeps its data.

use serde_json::Value;
use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::figures::is_full_scale;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

use super::{CPU_QUOTA, HEALTHY, NODES, SICK};
use crate::private::info_hash;

const SWARMS: u32 = 60;

/// Returns the partitions that each node holds.
fn placement(cluster: &Cluster) -> Vec<Value> {
    elements(&cluster.report(HEALTHY[0], "/api/v1/partitions")["nodes"]).map(|node| node["held"].clone()).collect()
}

fn handed_off_records(cluster: &Cluster) -> [f64; 3] {
    NODES.map(|node| cluster.metric(node, "tidings_cluster_pulled_records_total", &["purpose=\"handoff\""]))
}

/// Returns the subject of each `demoted` condition.
fn named_as_demoted(cluster: &Cluster) -> Vec<Value> {
    let report = cluster.report(HEALTHY[0], "/api/v1/nodes");
    let demotions = elements(&report["conditions"]).filter(|condition| condition["name"] == "demoted");
    demotions.map(|condition| condition["subject"].clone()).collect()
}

fn readiness(cluster: &Cluster) -> [Option<bool>; 3] {
    NODES.map(|node| cluster.report(node, "/readyz")["ready"].as_bool())
}

#[test]
#[ignore = "slow"]
fn starved_node_is_unready_and_keeps_its_copies() {
    let cluster = Cluster::start(&NODES, &[]);
    let client = Client::new(cluster.announce(HEALTHY[0]));
    for swarm in 0..SWARMS {
        client.announce(&Announce { info_hash: info_hash(swarm), ..leecher(1000) });
    }
    let peers = |node| cluster.metric(node, "tidings_peers", &[]) as u32;
    assert_converges("the copies of the peers", 2 * SWARMS, || NODES.map(peers).iter().sum());
    let owns_partitions = |observer| cluster.member(observer, SICK)["owned"].as_u64() > Some(0);
    wait_until("the node owns partitions", || owns_partitions(HEALTHY[0]));
    let placement_before = placement(&cluster);
    let handed_off_before = handed_off_records(&cluster);
    assert_eq!(placement_before.len(), NODES.len());

    let stall = cluster.stall(SICK, CPU_QUOTA);
    assert_converges("the demoted nodes", vec![Value::from(SICK)], || named_as_demoted(&cluster));
    assert_converges("readiness", [Some(true), Some(true), Some(false)], || readiness(&cluster));
    wait_until("only its demotion makes the node unready", || {
        let report = cluster.report(SICK, "/readyz?exclude=demoted");
        report["ready"] == true && elements(&report["conditions"]).any(|name| name == "demoted")
    });
    assert_converges("the placement", placement_before, || placement(&cluster));
    assert_converges("the copies of the peers", 2 * SWARMS, || NODES.map(peers).iter().sum());
    assert_eq!(handed_off_records(&cluster), handed_off_before);
    drop(stall);

    // This takes about a minute.
    if is_full_scale() {
        assert_converges("the demoted nodes", Vec::new(), || named_as_demoted(&cluster));
        assert_converges("readiness", [Some(true); 3], || readiness(&cluster));
        assert_eq!(handed_off_records(&cluster), handed_off_before);
    }
}
