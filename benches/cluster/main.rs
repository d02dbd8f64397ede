//! Cluster overhead: forwarded versus local announces, replication traffic, and handoff and repair speed.
//!
//! Nodes and the load generator run as local processes. Cost is the total CPU time of all nodes. Rounds are interleaved
//! and results are medians.

#![expect(clippy::disallowed_methods, reason = "measures real processes in real time")]

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::median;
use tidings_testkit::load::Load;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::network::Network;
use tidings_testkit::pinned::{LOAD_CORE, SERVER_CORE, pin};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

const ROUNDS: usize = 5;
/// The first node gets all requests.
const NODES: [&str; 2] = ["eu-1", "eu-2"];
const ONE_THREAD: &str = "announce.threads=1";

fn main() {
    // The nodes inherit this core.
    pin(std::process::id(), SERVER_CORE);
    routing();
    replication();
    handoff();
    repair();
}

/// Runs the load generator, and returns the number of responses.
fn load(target: SocketAddr, args: &str) -> f64 {
    Load::udp(Some(LOAD_CORE as u64), target, args).finish().responses() as f64
}

/// Measures the CPU time per response under saturating load, in microseconds. `scrape` returns the metrics of all nodes.
fn cost<const N: usize>(target: SocketAddr, scrape: impl Fn() -> [Metrics; N]) -> f64 {
    // As many requests in flight as on a busy tracker, so that frontends and links handle them in batches.
    const MIX: &str = "--swarms 20000 --peers 100000 --sources 8 --window 128";
    // Warm up until every peer is stored.
    load(target, &format!("{MIX} --duration 2s"));
    let cpu_seconds = || scrape().iter().map(|node| node.sum("process_cpu_seconds_total", &[])).sum::<f64>();
    let before = cpu_seconds();
    let responses = load(target, &format!("{MIX} --duration 6s"));
    (cpu_seconds() - before) / responses * 1e6
}

fn routing() {
    let mut rounds = Vec::new();
    for round in 1..=ROUNDS {
        let standalone = TrackerProcess::start(&[ONE_THREAD.into()]);
        let local = cost(standalone.udp[0], || [standalone.metrics()]);
        drop(standalone);

        // No replicas, and nearly all partitions on the second node.
        let mut pair = Cluster::new(Network::loopback(), &[ONE_THREAD, "cluster.replicas_per_region=1"]);
        pair.start_node_with(NODES[0], &["cluster.weight=1".into()]);
        pair.start_node_with(NODES[1], &["cluster.weight=100".into()]);
        pair.wait_ready_at(&NODES[1..]);
        pair.wait_for_readyz(NODES[0]);
        let mixed = cost(pair.announce(NODES[0]), || NODES.map(|node| pair.metrics(node)));
        let served = pair.metric(NODES[0], "tidings_requests_total", &["action=\"announce\"", "reason=\"served\""]);
        let share = pair.metric(NODES[0], "tidings_routed_announces_total", &["route=\"region\""]) / served;
        // Announces that were not routed cost as much as local ones.
        let routed = (mixed - (1.0 - share) * local) / share;
        println!("routing {round}/{ROUNDS}: local {local:.2} µs, routed {routed:.2} µs ({:.0} %)", share * 100.0);
        rounds.push([local, routed, routed / local]);
    }
    let [local, routed, ratio] = [0, 1, 2].map(|column| median::<f64>(rounds.iter().map(|it| it[column]).collect()));
    println!("\n| Announce | CPU of all nodes | of local |\n| --- | ---: | ---: |");
    println!("| local | {local:.2} µs | 1.00 |\n| routed to another node | {routed:.2} µs | {ratio:.2} |\n");
}

fn replication() {
    const MIX: &str = "--mode open --rate 10000 --swarms 5000 --peers 25000";
    println!("| Replicated renewals | Records per announce | Bytes per announce |\n| --- | ---: | ---: |");
    let short = [ONE_THREAD, "announce.interval=5s", "announce.min_interval=1s", "announce.peer_ttl=8s"];
    for (name, settings) in [("one per quarter TTL", &[ONE_THREAD][..]), ("all (TTL of 8 s)", &short)] {
        let pair = Cluster::start(&NODES, settings);
        let replicated = |unit: &str| -> f64 {
            let metric = format!("tidings_replication_delivered_{unit}_total");
            NODES.iter().map(|node| pair.metric(node, &metric, &[])).sum()
        };
        // Warm up. Afterwards each peer renews about every three seconds.
        load(pair.announce(NODES[0]), &format!("{MIX} --duration 6s"));
        let before = ["records", "bytes"].map(|unit| (unit, replicated(unit)));
        let responses = load(pair.announce(NODES[0]), &format!("{MIX} --duration 12s"));
        sleep(Duration::from_millis(500));
        let [records, bytes] = before.map(|(unit, before)| (replicated(unit) - before) / responses);
        println!("| {name} | {records:.2} | {bytes:.1} |");
    }
    println!();
}

fn handoff() {
    let mut cluster = Cluster::start(&NODES[..1], &[ONE_THREAD]);
    load(cluster.announce(NODES[0]), "--duration 20s --swarms 100000 --peers 400000 --sources 8");
    println!("| Handoff of {:.0} peers | |", cluster.metric(NODES[0], "tidings_peers", &[]));
    let began = Instant::now();
    cluster.start_nodes(&NODES[1..]);
    print_pulls(&cluster, "handoff", began.elapsed());
}

/// Pauses a node until its hint queue overflows, then measures the repair by anti-entropy.
fn repair() {
    let mut pair = Cluster::start(&NODES, &[ONE_THREAD, "limits.max_hint_queue_size=64KiB"]);
    let peers = |pair: &Cluster| NODES.map(|node| pair.metric(node, "tidings_peers", &[]));
    let wait_until_equal = |pair: &Cluster| {
        wait_until("both nodes have equal peer counts", || {
            // A scrape takes CPU time from the nodes.
            sleep(Duration::from_millis(100));
            matches!(peers(pair), [first, second] if first > 0.0 && first == second)
        });
    };
    let fill = |pair: &Cluster, args: &str| {
        let args = format!("--fill --duration 0s --swarms 100000 --sources 8 {args}");
        Load::udp(Some(LOAD_CORE as u64), pair.announce(NODES[0]), &args).finish();
    };
    fill(&pair, "--peers 400000");
    wait_until_equal(&pair);
    pair.pause(NODES[1]);
    fill(&pair, "--peers 100000 --seed 2");
    let began = Instant::now();
    pair.resume(NODES[1]);
    let [all, before] = peers(&pair);
    println!("| Repair of {:.0} of {all:.0} peers | |", all - before);
    wait_until_equal(&pair);
    print_pulls(&pair, "repair", began.elapsed());
}

/// Prints the rest of a table about what the second node has pulled in `time`, which counts from its start or resumption.
fn print_pulls(cluster: &Cluster, purpose: &str, time: Duration) {
    let pulled = |unit| cluster.metric(NODES[1], &format!("tidings_cluster_pulled_{unit}_total"), &[purpose]);
    let [records, bytes] = ["records", "bytes"].map(pulled);
    println!("| --- | ---: |\n| time | {time:.1?} |\n| records per second | {:.0} |", records / time.as_secs_f64());
    println!("| bytes per record | {:.1} |\n", bytes / records.max(1.0));
}
