//! A standalone tracker under load: latency during expiry and snapshots, and recovery from SIGKILL.
//!
//! At full scale, the tracker is pinned to core 0 and the load generator to core 1.

use std::net::{SocketAddr, UdpSocket};
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::comparison::median;
use tidings_testkit::figures::{Figures, choose, cores, is_full_scale};
use tidings_testkit::load_report::Report;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

fn spawn(core: Option<u64>, target: SocketAddr, args: &str) -> Child {
    let mut command = command(core);
    command.args(["load", "--json", "--target", &format!("udp://{target}")]).args(args.split_whitespace());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn finish(load: Child) -> Report {
    let output = load.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Report::read(&output.stdout, &output.stderr)
}

fn fill(core: Option<u64>, target: SocketAddr, population: &str, peers: u64) {
    let report = finish(spawn(core, target, &format!("{population} --fill --duration 0s")));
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
fn count_snapshots(tracker: &TrackerProcess, load: &mut Child) -> u64 {
    let (mut count, mut previous) = (0, last_snapshot_time(tracker));
    while load.try_wait().unwrap().is_none() {
        let current = last_snapshot_time(tracker);
        count += u64::from(current > previous);
        previous = current;
        sleep(Duration::from_millis(500));
    }
    count
}

/// Starts a stateless responder that sends fixed-size replies without validation. It runs until the process exits.
fn bare_responder(core: Option<u64>) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket2::SockRef::from(&socket).set_recv_buffer_size(8_000_000).unwrap();
    let addr = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        if let Some(core) = core {
            let mut cores = rustix::thread::CpuSet::new();
            cores.set(core as usize);
            rustix::thread::sched_setaffinity(None, &cores).unwrap();
        }
        let (mut request, mut reply) = ([0; 2048], [0x5a; 2048]);
        loop {
            let (received, client) = socket.recv_from(&mut request).unwrap();
            // Connect, announce with 20 peers, or scrape. The reply echoes the action and transaction id.
            let length = match request[11] {
                0 => 16,
                1 => 20 + 20 * 6,
                _ => 8 + (received - 16) / 20 * 12,
            };
            reply[..8].copy_from_slice(&request[8..16]);
            // The socket buffer may be full.
            let _ = socket.send_to(&reply[..length], client);
        }
    });
    addr
}

/// Returns the median of a per-second latency column over all reports.
///
/// Snapshots and expiry occur in every second, so the median includes them but excludes unrelated outliers.
fn median_latency(reports: &[Report], column: &str) -> Duration {
    median(reports.iter().flat_map(|report| report.window(column, 0.0, f64::INFINITY)).collect())
}

/// Returns the tracker's responses per second under closed-loop load.
fn measure_capacity(tracker: &TrackerProcess, core: Option<u64>, population: &str) -> f64 {
    let run = || finish(spawn(core, tracker.udp[0], &format!("{population} --duration 10s")));
    let cpu_seconds = || tracker.metrics().sum("process_cpu_seconds_total", &[]);
    // The first run fills the tracker.
    run();
    let (cpu_before, start) = (cpu_seconds(), Instant::now());
    let capacity = run().json()["load"]["responses_per_second"].as_f64().unwrap();
    let utilisation = (cpu_seconds() - cpu_before) / start.elapsed().as_secs_f64() * 100.0;
    println!("capacity: {capacity:.0} responses per second at {utilisation:.0} % CPU");
    capacity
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
fn expiry_and_snapshots_keep_latency_low() {
    let cores = cores();
    let dir = TempDir::new().unwrap();
    // Short enough that expiry and snapshots run continuously.
    let [interval, min_interval, peer_ttl] = choose(
        ["announce.interval=1s", "announce.min_interval=1s", "announce.peer_ttl=3s"],
        ["announce.interval=8s", "announce.min_interval=8s", "announce.peer_ttl=10s"],
    );
    let settings = settings([interval, min_interval, peer_ttl, "node.snapshot_interval=1s"], &dir);
    let tracker = TrackerProcess::start_with(cores[0], &settings, &[]);
    let target = tracker.udp[0];
    let population = choose("--swarms 100 --peers 2000", "--swarms 100000 --peers 500000");

    let rate = if is_full_scale() { measure_capacity(&tracker, cores[1], population) as u64 / 2 } else { 200 };
    let open_loop = |seconds: u64| format!("{population} --mode open --rate {rate} --duration {seconds}s");
    // Rounds alternate with a bare responder, which measures the machine's own latency at this rate.
    let bare = bare_responder(cores[0]);
    let (mut baselines, mut reports, mut snapshots, mut expired) = (Vec::new(), Vec::new(), 0, 0.0);
    for _ in 0..choose(1, 3) {
        baselines.push(finish(spawn(cores[1], bare, &open_loop(choose(1, 20)))));
        let expired_before = expired_records(&tracker);
        let mut load = spawn(cores[1], target, &open_loop(choose(8, 20)));
        snapshots += count_snapshots(&tracker, &mut load);
        expired += expired_records(&tracker) - expired_before;
        let report = finish(load);
        let phase = &report.json()["load"];
        println!("{rate} requests per second, {} sent late: {}", phase["sent_late"], phase["requests"]);
        reports.push(report);
    }

    let mut figures = Figures::default();
    // At the full rate, requests also gather for up to 3 ms to share a wake-up.
    let pause_millis = choose(0, 3);
    for (percentile, bound_millis) in [("p99", 1 + pause_millis), ("p99.9", 5 + pause_millis)] {
        let column = format!("{percentile}_us");
        let baseline = median_latency(&baselines, &column);
        println!("bare responder: {percentile} {baseline:?}");
        // No tracker can be faster than the bare responder.
        let bound = Duration::from_millis(bound_millis).max(baseline.mul_f64(1.5));
        figures.within(&format!("median per-second {percentile}"), median_latency(&reports, &column), bound);
    }
    check_errors(&mut figures, &reports);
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
    let loads = populations.map(|population| spawn(cores[1], target, &format!("{population} {open_loop}")));
    let reports = loads.map(finish);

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
    let mut running = spawn(cores[1], tracker.udp[0], &format!("{population} --stops 0 --duration 1h"));
    // The first snapshot to complete may have started before the load.
    for _ in 0..2 {
        let previous = last_snapshot_time(&tracker);
        wait_until("a snapshot completes", || last_snapshot_time(&tracker) > previous);
    }
    let announces = tracker.metrics().sum("tidings_requests_total", &["action=\"announce\"", "outcome=\"ok\""]);
    let under_load = running.try_wait().unwrap().is_none();
    tracker.kill();
    running.kill().unwrap();
    running.wait().unwrap();

    let start = Instant::now();
    let tracker = TrackerProcess::start_with(cores[0], &settings, &[]);
    println!("killed after {announces} announces; restarted in {:.2?}", start.elapsed());
    assert!(under_load && announces > peers as f64, "the tracker was not under load");
    let target = tracker.udp[0];
    let verify = format!("{population} --verify-at udp://{target} --min-known 0");
    let recall = finish(spawn(cores[1], target, &verify)).recall();
    assert_eq!(recall.expected, peers);
    let mut figures = Figures::default();
    figures.zero("peers missing after SIGKILL", recall.missing.max(recall.uncounted));
    figures.zero("surplus peers", recall.extra);
    figures.assert_passed();
    assert_eq!(tracker.metrics().sum("tidings_snapshot_corrupt_files_total", &[]), 0.0, "{}", tracker.log());
}
