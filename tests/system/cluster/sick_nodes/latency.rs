//! Latency at the healthy nodes under each fault of the third node, with default settings.

use std::fmt::Write as _;
use std::ops::Range;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tidings_testkit::cluster::{Cluster, Cycle};
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::network::Network;
use tidings_testkit::traffic::Sample;

use super::workload::{REQUESTS_PER_SECOND, Workload};
use super::{CPU_QUOTA, HEALTHY, LONG_PAUSES, hedges};

/// The third node. It belongs to region eu, but has the network of us, so that a delay line leads to it.
const SICK: &str = "us-1";
const SOUND_LINE: Wan = Wan::round_trip_millis(0);

const WARM_UP: Duration = Duration::from_secs(1);
/// Covers the timeouts of all requests that are in flight when a node goes silent.
const SILENCE: Duration = Duration::from_secs(2);
/// Time for the copies to converge after a fault.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A p99 is acceptable if it is at most this much above the healthy one, or an eighth of the p99 without hedging.
const P99_MARGIN: Duration = Duration::from_millis(15);
/// A quarter of the maximum without hedging.
const MAX_LATENCY_IN_SILENCE: Duration = Duration::from_millis(64);

/// Each fault with its name, and the p99 of UDP announces without hedging and suspicion, in milliseconds.
const FAULTS: [(&str, Fault, u64); 5] = [
    ("stopped 80 of every 100 ms", Fault::Stall(CPU_QUOTA), 79),
    ("stopped 200 ms of every second", Fault::Stall(LONG_PAUSES), 164),
    ("10 % loss", Fault::Line(SOUND_LINE.loss_percent(10.0)), 191),
    ("30 % loss", Fault::Line(SOUND_LINE.loss_percent(30.0)), 252),
    ("150 ms away", Fault::Line(Wan::round_trip_millis(150)), 158),
];

#[derive(Clone, Copy)]
enum Fault {
    Stall(Cycle),
    Line(Wan),
    Silence,
}

impl Fault {
    fn inflict(self, cluster: &Cluster, duration: Duration) {
        let namespaces = cluster.network.namespaces();
        match self {
            Self::Stall(cycle) => {
                let _stall = cluster.stall(SICK, cycle);
                sleep(duration);
            }
            Self::Line(wan) => {
                namespaces.set_wan("eu", "us", wan);
                sleep(duration);
                namespaces.set_wan("eu", "us", SOUND_LINE);
            }
            Self::Silence => {
                namespaces.isolate("us");
                sleep(duration);
                namespaces.heal();
            }
        }
    }
}

/// One run of a workload.
struct Trial {
    samples: Vec<Sample>,
    hedges_before_fault: u64,
    /// Requests that failed, or were answered from the stale cache.
    unserved: u64,
    /// Peers or credited bytes that are missing or surplus after the fault.
    discrepancy: u64,
}

impl Trial {
    /// Runs a workload until the end of a fault. The cluster is new, so that no earlier fault has made the node suspect.
    fn run(workload: Workload, fault: Fault, faulty: Range<Duration>) -> Self {
        let network = Network::wan(&[("eu", "us", SOUND_LINE)]);
        let cluster = workload.start_cluster(network, &[HEALTHY[0], HEALTHY[1], SICK]);
        let stale_before = stale_replies(&cluster);
        let hedges_at_start = hedges(&cluster);
        let mut hedges_before_fault = 0;
        let start = Instant::now();
        let samples = scope(|threads| {
            let client = threads.spawn(|| workload.run(&cluster, start, faulty.end));
            sleep(faulty.start);
            hedges_before_fault = hedges(&cluster) - hedges_at_start;
            fault.inflict(&cluster, faulty.end.saturating_sub(faulty.start));
            client.join().unwrap()
        });
        let failed = samples.iter().filter(|sample| sample.answered.is_none()).count() as u64;
        let unserved = failed + stale_replies(&cluster) - stale_before;

        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let discrepancy = workload.discrepancy(&cluster, samples.len() as u32);
            if discrepancy == 0 || Instant::now() >= deadline {
                return Self { samples, hedges_before_fault, unserved, discrepancy };
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Summarises the requests that were due within `window`.
    fn latency(&self, window: Range<Duration>) -> Latency {
        let within = self.samples.iter().filter(|sample| window.contains(&sample.sent));
        let mut sorted: Vec<Duration> = within.map(Sample::latency).collect();
        sorted.sort();
        let percentile = |percent: usize| sorted[(sorted.len() * percent).div_ceil(100) - 1];
        Latency { p95: percentile(95), p99: percentile(99), max: percentile(100) }
    }

    fn check_nothing_is_lost(&self, figures: &mut Figures, name: &str) {
        figures.zero(&format!("{name}: requests not served"), self.unserved);
        figures.zero(&format!("{name}: peers or credit lost or doubled"), self.discrepancy);
    }
}

#[derive(Clone, Copy)]
struct Latency {
    p95: Duration,
    p99: Duration,
    max: Duration,
}

fn stale_replies(cluster: &Cluster) -> u64 {
    HEALTHY.iter().map(|node| cluster.replies_from(node, "stale") as u64).sum()
}

fn print_table(workload: Workload, rows: &[(&str, Latency)]) {
    let mut table = format!("\n| The third node ({workload:?}) | p95 | p99 | Maximum |\n|---|---:|---:|---:|\n");
    for (name, Latency { p95, p99, max }) in rows {
        writeln!(table, "| {name} | {p95:.1?} | {p99:.1?} | {max:.1?} |").unwrap();
    }
    println!("{table}");
}

fn check_all_faults(workload: Workload) {
    let reaction_time = Duration::from_secs(choose(1, 5));
    let window = Duration::from_secs(choose(1, 6));
    let mut figures = Figures::default();

    // The time before the silence provides the healthy figures.
    let silent = WARM_UP + window..WARM_UP + window + SILENCE;
    let trial = Trial::run(workload, Fault::Silence, silent.clone());
    let healthy = trial.latency(WARM_UP..silent.start);
    let max_hedges = silent.start.as_secs() * u64::from(REQUESTS_PER_SECOND) / 100;
    let hedged = trial.hedges_before_fault;
    figures.note(&format!("{workload:?}, healthy: p99"), format!("{:.1?}", healthy.p99));
    figures.timing(
        &format!("{workload:?}, healthy: hedges"),
        hedged,
        format!("≤ {max_hedges} (1 %)"),
        hedged <= max_hedges,
    );
    let in_silence = trial.latency(silent);
    figures.within(&format!("{workload:?}, silent: max latency"), in_silence.max, MAX_LATENCY_IN_SILENCE);
    trial.check_nothing_is_lost(&mut figures, &format!("{workload:?}, silent"));

    let mut rows = vec![("healthy", healthy), ("silent", in_silence)];
    for (fault_name, fault, unhedged_p99_millis) in FAULTS {
        let name = format!("{workload:?}, {fault_name}");
        let measured = WARM_UP + reaction_time..WARM_UP + reaction_time + window;
        let trial = Trial::run(workload, fault, WARM_UP..measured.end);
        let latency = trial.latency(measured);
        let bound = (healthy.p99 + P99_MARGIN).max(Duration::from_millis(unhedged_p99_millis) / 8);
        figures.within(&format!("{name}: p99"), latency.p99, bound);
        trial.check_nothing_is_lost(&mut figures, &name);
        rows.push((fault_name, latency));
    }
    print_table(workload, &rows);
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, ip"]
fn udp_announces() {
    check_all_faults(Workload::Udp);
}

#[test]
#[ignore = "needs root, ip"]
fn http_announces() {
    check_all_faults(Workload::Http);
}

#[test]
#[ignore = "needs root, ip"]
fn private_announces() {
    check_all_faults(Workload::Private);
}

#[test]
#[ignore = "needs root, ip"]
fn scrapes() {
    check_all_faults(Workload::Scrapes);
}
