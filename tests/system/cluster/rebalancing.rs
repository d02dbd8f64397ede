//! Nodes join, leave and restart under load.

use std::time::{Duration, Instant};

use tidings_testkit::clock::now_millis;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::Load;
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::network::Network;

/// No request may wait for a node that is starting or has left, which would take a timeout of this length.
const MAX_LATENCY: Duration = Duration::from_millis(250);

pub fn population(seconds: u64) -> String {
    // Peers outnumber announces, because a second announce would hide the loss of the first.
    let (rate, peers, swarms) = choose((400, 40_000, 1000), (10_000, 1_000_000, 25_000));
    format!(
        "--mode open --rate {rate} --duration {seconds}s --peers {peers} --swarms {swarms} --sources 120 \
         --distribution uniform --stops 0.3 --scrapes 0.01"
    )
}

/// Waits until a load of the [`population`] has given the nodes peers to hand off.
fn wait_for_population(cluster: &Cluster) {
    cluster.wait_for_peers("eu-1", choose(600, 15_000));
}

#[test]
#[ignore = "slow"]
fn node_replacement_loses_no_peers() {
    let mut cluster = Cluster::new(Network::loopback(), &[]).routine();
    cluster.start_nodes(&SIX_NODES);
    let staying = &["eu-2", "us-2", "ap-2"];
    let seconds = choose(MAX_LOAD_SECS, 90);
    let load = Load::start(&cluster, "eu", staying, &["eu-2", "eu-3", "us-3", "ap-2", "ap-3"], &population(seconds));
    wait_for_population(&cluster);
    let began = now_millis();
    for node in ["eu-3", "us-3", "ap-3"] {
        cluster.start_node(node);
    }
    cluster.wait_ready_at(&["eu-3", "us-3", "ap-3"]);
    for node in ["eu-1", "us-1", "ap-1"] {
        cluster.leave(node);
    }
    let ended = now_millis();
    let report = load.end();
    let mut figures = Figures::default();
    report.check(&mut figures, 0);
    let [p99, max] = report.latency(1.0, f64::INFINITY);
    println!("p99 of each second, in ms: {}", report.p99_timeline());
    let median = report.median_p99(report.offset_secs(began).floor(), report.offset_secs(ended).ceil());
    figures.within("median per-second p99 during the replacement", median, Duration::from_millis(20));
    figures.within("max latency", max, MAX_LATENCY);
    // Three nodes start at once, on the cores of the other six and the load generator.
    figures.note("worst per-second p99", format!("{p99:.1?}"));
    cluster.wait_ready();
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn rolling_restart_loses_no_peers() {
    let mut cluster = Cluster::new(Network::loopback(), &[]).routine();
    cluster.start_nodes(&SIX_NODES);
    let seconds = choose(MAX_LOAD_SECS, 150);
    let load = Load::start(&cluster, "eu", &SIX_NODES, &SIX_NODES, &format!("{} --failover", population(seconds)));
    wait_for_population(&cluster);
    for &node in choose(&SIX_NODES[..3], &SIX_NODES[..]) {
        let start = Instant::now();
        cluster.stop(node);
        let stopped = start.elapsed();
        cluster.start_node(node);
        cluster.wait_ready();
        println!("{node} stopped in {stopped:.1?} and was ready after {:.1?}", start.elapsed());
    }
    let report = load.end();
    let mut figures = Figures::default();
    report.check(&mut figures, 0);
    figures.assert_passed();
}
