//! Latency at half capacity, while expiry and snapshots run continuously.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_setaffinity};
use tempfile::TempDir;
use tidings_testkit::comparison::median;
use tidings_testkit::load_report::{Report, finish};
use tidings_testkit::pinned::SERVER_CORE;
use tidings_testkit::tracker::TrackerProcess;

use crate::comparison::POPULATION;
use crate::processes::{spawn_load, start_tracker};

/// Starts a stateless responder that sends fixed-size replies without validation. It runs until the process exits.
fn bare_responder() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket2::SockRef::from(&socket).set_recv_buffer_size(8_000_000).unwrap();
    let addr = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut cores = CpuSet::new();
        cores.set(SERVER_CORE);
        sched_setaffinity(None, &cores).unwrap();
        let mut request = [0; 2048];
        let mut reply = [0x5a; 2048];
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
fn measure_capacity(tracker: &TrackerProcess) -> f64 {
    let run = || finish(spawn_load(tracker.udp[0], &format!("{POPULATION} --duration 10s")));
    let cpu_seconds = || tracker.metrics().sum("process_cpu_seconds_total", &[]);
    // The first run fills the tracker.
    run();
    let cpu_before = cpu_seconds();
    let start = Instant::now();
    let capacity = run().json()["load"]["responses_per_second"].as_f64().unwrap();
    let utilisation = (cpu_seconds() - cpu_before) / start.elapsed().as_secs_f64() * 100.0;
    println!("capacity: {capacity:.0} responses per second at {utilisation:.0} % CPU");
    capacity
}

pub fn run(rounds: usize) {
    let dir = TempDir::new().unwrap();
    let data_dir = format!("node.data_dir={}", dir.path().display());
    let tracker = start_tracker(&[
        "announce.interval=8s",
        "announce.min_interval=8s",
        "announce.peer_ttl=10s",
        "node.snapshot_interval=1s",
        &data_dir,
    ]);
    let rate = measure_capacity(&tracker) as u64 / 2;
    let open_loop = format!("{POPULATION} --mode open --rate {rate} --duration 20s");
    let progress = || {
        let metrics = tracker.metrics();
        ["tidings_records_expired_total", "tidings_snapshot_last_timestamp_seconds"].map(|name| metrics.sum(name, &[]))
    };

    // Rounds alternate with a bare responder, which measures the machine's own latency at this rate.
    let bare = bare_responder();
    let mut baselines = Vec::new();
    let mut reports = Vec::new();
    for _ in 0..rounds {
        baselines.push(finish(spawn_load(bare, &open_loop)));
        let [expired_before, snapshot_before] = progress();
        let report = finish(spawn_load(tracker.udp[0], &open_loop));
        let [expired, snapshot] = progress();
        assert!(expired > expired_before, "no peer expired under load");
        assert!(snapshot > snapshot_before, "no snapshot was written under load");
        report.print_errors();
        assert_eq!(report.errors(), 0, "failed requests have no latency");
        let phase = &report.json()["load"];
        println!("{rate} requests per second, {} sent late: {}", phase["sent_late"], phase["requests"]);
        reports.push(report);
    }
    assert_eq!(tracker.metrics().sum("tidings_snapshot_errors_total", &[]), 0.0, "{}", tracker.log());

    for percentile in ["p99", "p99.9"] {
        let column = format!("{percentile}_us");
        let latency = median_latency(&reports, &column);
        let baseline = median_latency(&baselines, &column);
        println!("median per-second {percentile}: {latency:.2?}, bare responder {baseline:.2?}");
    }
}
