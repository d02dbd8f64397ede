//! A standalone tracker under load: expiry, snapshots, and recovery from SIGKILL.
//!
//! At full scale, the tracker is pinned to core 0 and the load generator to core 1.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidings_testkit::figures::{Figures, choose, cores};
use tidings_testkit::load::Load;
use tidings_testkit::load_report::Report;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

fn fill(core: Option<u64>, target: SocketAddr, population: &str, peers: u64) {
    let report = Load::udp(core, target, &format!("{population} --fill --duration 0s")).expect_success();
    assert_eq!(report.json()["fill"]["announce"]["responses"], peers);
}

fn settings<const N: usize>(settings: [&str; N], data_dir: &TempDir) -> Vec<String> {
    let data_dir = format!("node.data_dir=\"{}\"", data_dir.path().display());
    settings.map(String::from).into_iter().chain(["announce.threads=1".into(), data_dir]).collect()
}

fn expired_records(tracker: &TrackerProcess) -> f64 {
    tracker.metrics().sum("tidings_records_expired_total", &[])
}

fn last_snapshot_time(tracker: &TrackerProcess) -> f64 {
    tracker.metrics().sum("tidings_snapshot_last_timestamp_seconds", &[])
}

/// Counts the snapshots written until `load` exits, sampling twice per second.
fn count_snapshots(tracker: &TrackerProcess, load: &mut Load) -> u64 {
    let mut count = 0;
    let mut previous = last_snapshot_time(tracker);
    while load.is_running() {
        let current = last_snapshot_time(tracker);
        count += u64::from(current > previous);
        previous = current;
        sleep(Duration::from_millis(500));
    }
    count
}

fn check_errors(figures: &mut Figures, reports: &[Report]) {
    for report in reports {
        report.print_errors();
        assert!(report.responses() > 0, "the load received no replies");
    }
    figures.zero("client errors", reports.iter().map(Report::errors).sum());
}

#[test]
#[ignore = "slow"]
fn expiry_and_snapshots_lose_no_request() {
    let dir = TempDir::new().unwrap();
    // Short enough that expiry and snapshots run continuously.
    let timers =
        ["announce.interval=1s", "announce.min_interval=1s", "announce.peer_ttl=3s", "node.snapshot_interval=1s"];
    let tracker = TrackerProcess::start(&settings(timers, &dir));
    let mut load = Load::udp(None, tracker.udp[0], "--swarms 100 --peers 2000 --mode open --rate 200 --duration 8s");
    let snapshots = count_snapshots(&tracker, &mut load);
    let expired = expired_records(&tracker);

    let mut figures = Figures::default();
    check_errors(&mut figures, &[load.expect_success()]);
    figures.check("records expired under load", expired, "> 0", expired > 0.0);
    figures.check("snapshots written under load", snapshots, "> 0", snapshots > 0);
    assert_eq!(tracker.metrics().sum("tidings_snapshot_errors_total", &[]), 0.0, "{}", tracker.log());
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn mass_expiry_does_not_delay_other_swarms() {
    let cores = cores();
    let [interval, min_interval, peer_ttl] = choose(
        ["announce.interval=1s", "announce.min_interval=1s", "announce.peer_ttl=3s"],
        ["announce.interval=30s", "announce.min_interval=30s", "announce.peer_ttl=60s"],
    );
    let settings = [interval, min_interval, peer_ttl, "announce.threads=1"].map(String::from);
    let tracker = TrackerProcess::start_with(cores[0], &settings, &[]);
    let target = tracker.udp[0];
    let (peers, rate) = choose((2_000, 100), (960_000, 3_000));
    fill(cores[1], target, &format!("--swarms 1 --peers {peers}"), peers);
    // The load starts when the first peers have expired and the last are about to.
    wait_until("peers expire", || expired_records(&tracker) > 0.0);
    sleep(Duration::from_secs(choose(1, 10)));

    // The large swarm keeps too few live peers to fill a reply, so an unbounded selection would scan all expired peers.
    let open_loop = format!("--mode open --rate {rate} --duration {}s", choose(2, 20));
    let populations = ["--swarms 1 --peers 10 --sources 1", "--seed 2 --swarms 1000 --peers 10000"];
    let loads = populations.map(|population| Load::udp(cores[1], target, &format!("{population} {open_loop}")));
    let reports = loads.map(Load::expect_success);

    let mut figures = Figures::default();
    let p99 = reports[1].median_p99(0.0, f64::INFINITY);
    figures.within("median per-second p99 of other swarms", p99, Duration::from_millis(5));
    check_errors(&mut figures, &reports);
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn sigkill_loses_no_snapshotted_peers() {
    let peers = choose(2000, 200_000);
    let cores = cores();
    let dir = TempDir::new().unwrap();
    // Full scale uses the default interval.
    let interval = choose(1, 30);
    let settings = settings([&format!("node.snapshot_interval={interval}s")], &dir);
    let tracker = TrackerProcess::start_with(cores[0], &settings, &[]);
    let population = format!("--peers {peers} --swarms {} --distribution uniform", peers / 10);
    fill(cores[1], tracker.udp[0], &population, peers);

    // No peer stops, so all must survive the restart.
    let mut running = Load::udp(cores[1], tracker.udp[0], &format!("{population} --stops 0 --duration 1h"));
    // The first snapshot to complete may have started before the load.
    for _ in 0..2 {
        let previous = last_snapshot_time(&tracker);
        wait_until("a snapshot completes", || last_snapshot_time(&tracker) > previous);
    }
    let announces = tracker.metrics().sum("tidings_requests_total", &["action=\"announce\"", "outcome=\"ok\""]);
    let under_load = running.is_running();
    tracker.kill();
    running.kill();

    let start = Instant::now();
    let tracker = TrackerProcess::start_with(cores[0], &settings, &[]);
    println!("killed after {announces} announces; restarted in {:.2?}", start.elapsed());
    assert!(under_load && announces > peers as f64, "the tracker was not under load");
    let target = tracker.udp[0];
    let verify = format!("{population} --verify-at udp://{target} --min-known 0");
    let recall = Load::udp(cores[1], target, &verify).expect_success().recall();
    assert_eq!(recall.expected, peers);
    let mut figures = Figures::default();
    figures.zero("peers missing after SIGKILL", recall.missing.max(recall.uncounted));
    figures.zero("surplus peers", recall.extra);
    figures.assert_passed();
    assert_eq!(tracker.metrics().sum("tidings_snapshot_corrupt_files_total", &[]), 0.0, "{}", tracker.log());
}
