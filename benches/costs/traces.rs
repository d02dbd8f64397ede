//! CPU time of tracing, and client latency when the collector is killed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use tidings_testkit::comparison::median;
use tidings_testkit::load::Load;
use tidings_testkit::pinned::{LOAD_CORE, SERVER_CORE};
use tidings_testkit::tracker::TrackerProcess;

use crate::collector::Collector;

/// Flags of `tidings load`.
const POPULATION: &str = "--swarms 100000 --peers 500000";
/// Long enough for a node to store all peers.
const WARM_UP_SECONDS: usize = 4;
/// Measurements per node and round.
const TURNS: usize = 4;
const TURN_SECONDS: usize = 2;
/// The first is the baseline.
const VARIANTS: [(&str, Tracing); 4] = [
    ("without tracing", Tracing::Off),
    ("with the last traces kept in memory", Tracing::BufferOnly),
    ("with one announce in 10,000 traced", Tracing::Exported(0.0001)),
    ("with one announce in 100 traced", Tracing::Exported(0.01)),
];

/// Seconds of load before and after the collector is killed.
const PHASE_SECONDS: u64 = 10;

#[derive(Clone, Copy)]
enum Tracing {
    Off,
    /// The default: one announce in 10,000 is traced, and spans stay in memory.
    BufferOnly,
    /// This fraction of announces is traced and exported.
    Exported(f64),
}

fn start(collector: &Collector, tracing: Tracing) -> TrackerProcess {
    match tracing {
        Tracing::Off => start_tracker(&["telemetry.trace_buffer_size=0B"]),
        Tracing::BufferOnly => start_tracker(&[]),
        Tracing::Exported(ratio) => start_tracker(&[&collector.setting(), &format!("telemetry.sample_ratio={ratio}")]),
    }
}

/// The replies that a node has sent, and the CPU time that they took.
#[derive(Clone, Copy, Default)]
struct Work {
    replies: f64,
    cpu_seconds: f64,
}

impl Work {
    /// Saturates `tracker` for `seconds`, and adds what it has done.
    fn measure(&mut self, tracker: &TrackerProcess, seconds: usize) {
        let cpu_seconds = || tracker.metrics().sum("process_cpu_seconds_total", &[]);
        let before = cpu_seconds();
        let load = spawn_load(tracker.udp[0], &format!("{POPULATION} --duration {seconds}s"));
        self.replies += load.expect_success().json()["load"]["responses"].as_f64().unwrap();
        self.cpu_seconds += cpu_seconds() - before;
    }

    fn replies_per_cpu_second(self) -> f64 {
        assert!(self.replies > 0.0 && self.cpu_seconds > 0.0, "empty CPU sample");
        self.replies / self.cpu_seconds
    }
}

/// The variants alternate under the same load, so that drift in the speed of the machine affects them equally. Each
/// round has new processes, because memory layout affects speed.
pub fn run(rounds: usize) {
    let collector = Collector::start();
    let order = |shift: usize| (0..VARIANTS.len()).cycle().skip(shift).take(VARIANTS.len());
    let mut ratios = VARIANTS.map(|_| Vec::new());
    let mut capacity = 0.0f64;
    for round in 0..rounds {
        let mut trackers = BTreeMap::new();
        for at in order(round) {
            trackers.insert(at, start(&collector, VARIANTS[at].1));
            Work::default().measure(&trackers[&at], WARM_UP_SECONDS);
        }
        let mut work = VARIANTS.map(|_| Work::default());
        for at in (0..TURNS).flat_map(order) {
            work[at].measure(&trackers[&at], TURN_SECONDS);
        }
        let rates = work.map(Work::replies_per_cpu_second);
        println!("round {round}: {rates:.0?} replies per CPU second");
        for (at, tracker) in trackers {
            assert_exported(&tracker, VARIANTS[at].1, work[at].replies);
            ratios[at].push(rates[at] / rates[0]);
            capacity = capacity.max(work[at].replies / (TURNS * TURN_SECONDS) as f64);
        }
    }
    for ((name, _), ratios) in VARIANTS.iter().zip(ratios).skip(1) {
        println!("replies per CPU second {name}: {:.3} of the baseline", median(ratios));
    }
    measure_collector_failure(collector, (capacity / 2.0) as u64);
}

fn assert_exported(tracker: &TrackerProcess, tracing: Tracing, replies: f64) {
    let metrics = tracker.metrics();
    let spans = |outcome: &str| metrics.sum("tidings_trace_spans_total", &[outcome]);
    let exported = spans("exported");
    assert_eq!(spans("queue_full") + spans("failed"), 0.0, "dropped spans understate the cost");
    match tracing {
        // Each sampled announce has five spans.
        Tracing::Exported(ratio) => assert!(exported >= 4.5 * ratio * replies, "{exported} spans"),
        Tracing::Off | Tracing::BufferOnly => assert_eq!(exported, 0.0),
    }
}

/// Prints the latency before and after the collector is killed, at `rate` requests per second.
fn measure_collector_failure(collector: Collector, rate: u64) {
    let tracker = start(&collector, Tracing::Exported(0.01));
    let args = format!("{POPULATION} --mode open --rate {rate} --duration {}s --timeout 2s", 2 * PHASE_SECONDS);
    let load = spawn_load(tracker.udp[0], &args);
    std::thread::sleep(Duration::from_secs(PHASE_SECONDS));
    let killed_unix_millis = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    drop(collector);
    let report = load.expect_success();
    report.print_errors();
    assert_eq!(report.errors(), 0, "failed requests have no latency");

    let killed = report.offset_secs(killed_unix_millis).floor();
    // The first second includes the start of the load.
    for (phase, from, to) in [("before", 1.0, killed), ("after", killed, f64::INFINITY)] {
        let [p99, slowest] = ["p99_us", "max_us"].map(|column| median(report.window(column, from, to)));
        println!("median second {phase} the collector fails: p99 {p99:.2?}, slowest reply {slowest:.2?}");
    }
    let [p99, _] = report.latency(killed, killed + 2.0);
    println!("p99 in the second of the failure or the next: {p99:.2?}");
}

/// Starts a standalone tracker with one thread on the server's core.
fn start_tracker(settings: &[&str]) -> TrackerProcess {
    let settings: Vec<String> = ["announce.threads=1"].iter().chain(settings).map(ToString::to_string).collect();
    TrackerProcess::start_with(Some(SERVER_CORE as u64), &settings, &[])
}

/// Starts `tidings load` against a UDP tracker, on the load generator's core.
fn spawn_load(target: SocketAddr, args: &str) -> Load {
    Load::udp(Some(LOAD_CORE as u64), target, args)
}
