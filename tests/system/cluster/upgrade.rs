//! A rolling upgrade from the earlier build that `PREVIOUS_BINARY` names. That binary is run only as `tidings serve`.

use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::load::Load;
use super::rebalancing::{population, wait_for_population};

/// Returns the number of nodes whose history eu-1 lacks.
fn nodes_without_history(cluster: &Cluster) -> usize {
    let report: Value = serde_json::from_str(&cluster.get("eu-1", "/api/v1/history").unwrap()).unwrap();
    report["missing"].as_array().unwrap().len()
}

#[test]
#[ignore = "acceptance"]
fn rolling_upgrade_loses_no_peers() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.ack=replica"]);
    let start = |cluster: &mut Cluster, node: &str| {
        let data_dir = format!("node.data_dir={}", cluster.dir.path().join(node).display());
        cluster.start_node_with(node, &[data_dir]);
    };
    cluster.binary = std::env::var_os("PREVIOUS_BINARY").expect("PREVIOUS_BINARY").into();
    for node in SIX_NODES.iter() {
        start(&mut cluster, node);
    }
    cluster.wait_ready();
    let seconds = choose(MAX_LOAD_SECS, 90);
    let load = Load::start(&cluster, "eu", &SIX_NODES, &SIX_NODES, &format!("{} --failover", population(seconds)));
    wait_for_population(&cluster);

    cluster.binary = binary();
    for node in SIX_NODES {
        cluster.signal(node, Signal::TERM);
        assert!(cluster.wait_for_exit(node).success(), "{}", cluster.log(node));
        start(&mut cluster, node);
        cluster.wait_ready();
        wait_until("old and new nodes answer requests from eu-1", || nodes_without_history(&cluster) == 0);
    }
    let mut figures = Figures::default();
    load.end().check(&mut figures, 0);
    figures.assert_passed();
}
