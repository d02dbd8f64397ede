//! A network partition between two regions, repaired by anti-entropy.

use std::time::{Duration, Instant};

use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load_report::check_safety;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::wait::wait_until;

use tidings_testkit::load::Load;

const NODES: [&str; 4] = ["eu-1", "eu-2", "us-1", "us-2"];

/// Returns the numbers of swarms, leechers and seeders on a node.
fn totals(cluster: &Cluster, node: &str) -> [f64; 3] {
    cluster.metrics(node).swarm_totals()
}

/// Returns the bytes that all nodes have pulled for repair.
fn repair_bytes(cluster: &Cluster) -> f64 {
    let bytes = |node: &&str| cluster.metric(node, "tidings_cluster_pulled_bytes_total", &["purpose=\"repair\""]);
    NODES.iter().map(bytes).sum()
}

/// Starts one load per region, with disjoint peers.
fn start_loads(cluster: &Cluster, rate: u64, seconds: u64) -> [Load; 2] {
    let peers = 60_000;
    let swarms = 1000;
    [("eu", 7), ("us", 8)].map(|(region, seed)| {
        let nodes = [format!("{region}-1"), format!("{region}-2")];
        let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
        let args = format!(
            "--mode open --rate {rate} --duration {seconds}s --peers {peers} --swarms {swarms} --sources 16 \
             --distribution uniform --stops 0 --scrapes 0 --seed {seed}"
        );
        Load::start(cluster, region, &nodes, &nodes, &args)
    })
}

#[test]
#[ignore = "needs root, ip"]
fn regions_converge_after_partition() {
    let seconds = choose(10, 60);
    let mut figures = Figures::default();
    let mut repair_costs = Vec::new();
    // The hint queues are too small for either rate, so that anti-entropy has to repair the dropped changes.
    for &rate in choose(&[500][..], &[200, 800]) {
        let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
        let cluster = Cluster::start_on(network, &NODES, &["limits.max_hint_queue_size=64KiB"]);
        let namespaces = cluster.network.namespaces();
        let before = repair_bytes(&cluster);
        let loads = start_loads(&cluster, rate, seconds + 2);
        // A second of both loads. The partition lasts until they end.
        cluster.wait_for_peers("eu-1", 2 * rate);
        namespaces.isolate_all();
        let reports = loads.map(Load::finish);
        let partitioned = NODES.map(|node| totals(&cluster, node));
        namespaces.heal();
        let healed = Instant::now();
        let expected: u64 = reports.iter().map(|report| report.recall().expected).sum();
        let equal = || {
            let all = NODES.map(|node| totals(&cluster, node));
            all.iter().all(|node| *node == all[0] && node[1] + node[2] == expected as f64)
        };
        wait_until("all copies are equal", equal);
        let elapsed = healed.elapsed();
        println!("partitioned: {partitioned:?}; healed: {:?}", NODES.map(|node| totals(&cluster, node)));
        check_safety(&mut figures, &reports, 0, 0);
        figures.within(&format!("convergence after a partition at {rate}/s"), elapsed, Duration::from_secs(30));
        let diverged = expected as f64 - partitioned[2][1] - partitioned[2][2];
        assert!(partitioned[0] != partitioned[2] && diverged > 0.0, "the regions did not diverge");
        let cost = (repair_bytes(&cluster) - before) / diverged;
        assert!(cost > 0.0, "the hint queues did not overflow");
        repair_costs.push(cost);
    }
    // A record takes 39 bytes with its info hash, and each of the four nodes may have to pull it.
    let sparse = repair_costs[0];
    figures.check("repair bytes per diverged peer", format!("{sparse:.0}"), "≤ 200", sparse <= 200.0);
    if let Some(&dense) = repair_costs.get(1) {
        let name = "repair bytes per diverged peer at 4 times the rate";
        let bound = 1.5 * sparse;
        figures.check(name, format!("{dense:.0}"), format!("≤ {bound:.0}"), dense <= bound);
    }
    figures.assert_passed();
}
