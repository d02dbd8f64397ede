//! Failover from a killed or paused owner under load.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_common::faults;
use tidings_testkit::clock::now_millis;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::Load;
use tidings_testkit::load_report::{Report, check_safety, excused_losses};
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::witness::Witness;

/// Two request timeouts of 250 ms, plus processing time.
const MAX_LATENCY: Duration = Duration::from_millis(600);

/// Announces per second, spread evenly over five nodes.
fn rate() -> u64 {
    choose(1500, 20_000)
}

/// The time within which an owner replicates an announce: four of its ticks, or more on a machine that other tests share.
fn replication_delay() -> Duration {
    Duration::from_millis(choose(500, 80))
}

/// Swarms fit into one reply. Peers outnumber announces, because a second announce would hide the loss of the first.
fn population() -> String {
    let (peers, swarms, seconds) = choose((60_000, 1000, 12), (1_000_000, 20_000, 30));
    format!(
        "--mode open --rate {} --duration {seconds}s --peers {peers} --swarms {swarms} --sources 100 \
         --distribution uniform --stops 0.3 --scrapes 0",
        rate()
    )
}

/// Lets the load run without a fault, counting from its first peers.
fn run_baseline(cluster: &Cluster) {
    cluster.wait_for_peers("eu-1", 100);
    sleep(Duration::from_secs(choose(4, 10)));
}

/// Checks the latency after a failure at the Unix time `failed`, in milliseconds.
fn check_latency(figures: &mut Figures, report: &Report, failed: u64) {
    let failure = report.offset_secs(failed);
    let [p99_before, max_before] = report.latency(1.0, failure.floor());
    let [_, max] = report.latency(failure.floor(), f64::INFINITY);
    let [p99, _] = report.latency(failure + 1.0, f64::INFINITY);
    println!("before the failure at {failure:.1} s: p99 {p99_before:?}, max {max_before:?}");
    println!("p99 of each second, in ms: {}", report.p99_timeline());
    figures.within("max latency", max, MAX_LATENCY);
    figures.note("p99 from 1 s after the failure", format!("{p99:.1?} (baseline {p99_before:.1?})"));
}

/// Kills eu-1 while clients announce to all other nodes.
fn kill(mut cluster: Cluster) {
    let survivors = &["eu-2", "us-1", "us-2", "ap-1", "ap-2"];
    // The replicas of other regions get the last announces of eu-1 up to twelve seconds after its death. They answer
    // hedged announces, but the load's wait for the right counts sees only the owners.
    let args = format!("{} --verify-after 7s", population());
    let verify_at = &["eu-2", "us-1", "ap-2"];
    let load = Load::start(&cluster, "eu", survivors, verify_at, &args);
    let (witness, (failed, killing)) = Witness::during(&mut cluster, "eu-2", |cluster| {
        run_baseline(cluster);
        let began = Instant::now();
        cluster.signal("eu-1", Signal::KILL);
        let killing = began..Instant::now();
        let failed = now_millis();
        sleep(Duration::from_secs(1));
        (failed, killing)
    });
    let report = load.finish();
    let mut figures = Figures::default();
    // eu-1 stores a tenth of the load. A stop that it has not replicated leaves a surplus peer, and less than a third
    // of the announces are stops.
    let excused = excused_losses(rate() / 10);
    check_safety(&mut figures, std::slice::from_ref(&report), excused, excused / 3);
    witness.check(&mut figures, &cluster, verify_at, killing.start - replication_delay()..killing.end);
    check_latency(&mut figures, &report, failed);
    wait_until("the failover is logged", || cluster.log("eu-2").contains("its partitions failed over"));
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn killed_node_loses_only_unreplicated_peers() {
    kill(Cluster::start(&SIX_NODES, &[]));
}

#[test]
#[ignore = "needs fault-injection"]
#[should_panic(expected = "acknowledged peers missing")]
fn detects_injected_peer_loss() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    cluster.environment.push((faults::LOSE_PEERS_VAR, "1"));
    cluster.start_nodes(&SIX_NODES);
    kill(cluster);
}

#[test]
#[ignore = "slow"]
fn paused_owner_loses_no_peers() {
    let mut cluster = Cluster::start(&SIX_NODES, &[]);
    let others = &["eu-2", "us-1", "us-2", "ap-1", "ap-2"];
    let load = Load::start(&cluster, "eu", others, &["eu-1", "eu-2", "us-1", "ap-2"], &population());
    run_baseline(&cluster);
    cluster.signal("eu-1", Signal::STOP);
    let failed = now_millis();
    sleep(Duration::from_secs(choose(4, 10)));
    cluster.signal("eu-1", Signal::CONT);
    let report = load.finish();
    let mut figures = Figures::default();
    report.check(&mut figures, 0);
    check_latency(&mut figures, &report, failed);
    assert!(cluster.replies_from("eu-2", "owner") > 0.0 && cluster.replies_from("eu-2", "replica") > 0.0);
    cluster.wait_ready();
    figures.assert_passed();
}
