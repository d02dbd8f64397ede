//! The backlog of a network partition, and the connections that carry it, cost memory only temporarily.

use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::{LISTEN_ON_LOOPBACK, Load};
use tidings_testkit::network::{Network, REGIONS};
use tidings_testkit::wait::wait_until;

const NODES: [&str; 3] = ["eu-1", "us-1", "ap-1"];
/// Memory for a peer in these swarms, with a margin.
const BYTES_PER_RECORD: f64 = 45.0;
const MAX_RETAINED_MB: f64 = 16.0;
/// Covers the closing of extra connections, the trim of the heap, and a minute in which `khugepaged` could undo it.
const SETTLE_TIME: Duration = Duration::from_secs(150);

/// Adds `peers` new peers in each region.
fn fill(cluster: &Cluster, peers: u64) {
    for (seed, region) in (1..).zip(REGIONS) {
        let args = format!("--fill --duration 0s --peers {peers} --swarms {} --seed {seed}", peers / 7);
        Load::local(cluster, region, &args).finish();
    }
}

/// Waits until the copies are equal and the memory has settled. Returns each node's memory less its peers.
fn overhead_mb(cluster: &Cluster) -> [f64; 3] {
    let totals = |node| cluster.metrics(node).store_totals();
    wait_until("the copies are equal", || NODES.iter().all(|node| totals(node) == totals(NODES[0])));
    sleep(SETTLE_TIME);
    NODES.map(|node| {
        let metrics = cluster.metrics(node);
        (metrics.sum("process_resident_memory_bytes", &[]) - BYTES_PER_RECORD * metrics.records()) / 1e6
    })
}

#[test]
#[ignore = "acceptance"]
fn memory_returns_after_network_partition() {
    let paths = [("eu", "us", 80), ("us", "ap", 160), ("eu", "ap", 280)];
    let paths = paths.map(|(a, b, millis)| (a, b, Wan::round_trip_millis(millis).loss_percent(0.1)));
    let cluster = Cluster::start_on(Network::wan(&paths), &NODES, &[LISTEN_ON_LOOPBACK]);
    let before = NODES.map(|node| cluster.metric(node, "process_resident_memory_bytes", &[]) / 1e6);

    cluster.network.namespaces().isolate("ap");
    fill(&cluster, choose(100_000, 400_000));
    wait_until("the links are down", || cluster.metric("ap-1", "tidings_rpc_link_up", &[]) == 0.0);
    cluster.network.namespaces().heal();

    let mut figures = Figures::default();
    for ((node, before), after) in NODES.iter().zip(before).zip(overhead_mb(&cluster)) {
        let value = format!("{before:.0} and {after:.0} MB");
        let bound = format!("≤ {MAX_RETAINED_MB} MB more");
        figures.timing(&format!("{node}: memory without peers"), value, bound, after - before <= MAX_RETAINED_MB);
    }
    figures.assert_passed();
}
