//! CPU time of tracing, and client latency when the collector is killed.

use std::time::{Duration, SystemTime};

use tidings_testkit::comparison::median;
use tidings_testkit::load_report::finish;
use tidings_testkit::tracker::TrackerProcess;

use crate::collector::Collector;
use crate::comparison::{Comparison, POPULATION, Variant, Work};
use crate::processes::{spawn_load, start_tracker};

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

pub fn run(rounds: usize) {
    let collector = Collector::start();
    let comparison = Comparison {
        baseline: Tracing::Off,
        variants: vec![
            Variant { name: "with the last traces kept in memory", config: Tracing::BufferOnly },
            Variant { name: "with one announce in 10,000 traced", config: Tracing::Exported(0.0001) },
            Variant { name: "with one announce in 100 traced", config: Tracing::Exported(0.01) },
        ],
        population: POPULATION,
        rounds,
        turns: 4,
    };
    let mut capacity = 0.0f64;
    let verify = |tracing: &Tracing, tracker: &TrackerProcess, work: Work| {
        let metrics = tracker.metrics();
        let spans = |outcome: &str| metrics.sum("tidings_trace_spans_total", &[outcome]);
        let exported = spans("exported");
        assert_eq!(spans("queue_full") + spans("failed"), 0.0, "dropped spans understate the cost");
        match tracing {
            // Each sampled announce has five spans.
            Tracing::Exported(ratio) => assert!(exported >= 4.5 * ratio * work.replies, "{exported} spans"),
            Tracing::Off | Tracing::BufferOnly => assert_eq!(exported, 0.0),
        }
        capacity = capacity.max(work.replies / comparison.measured_seconds());
    };
    comparison.run(|tracing| start(&collector, *tracing), verify);
    measure_collector_failure(collector, (capacity / 2.0) as u64);
}

/// Prints the latency before and after the collector is killed, at `rate` requests per second.
fn measure_collector_failure(collector: Collector, rate: u64) {
    let tracker = start(&collector, Tracing::Exported(0.01));
    let args = format!("{POPULATION} --mode open --rate {rate} --duration {}s --timeout 2s", 2 * PHASE_SECONDS);
    let load = spawn_load(tracker.udp[0], &args);
    std::thread::sleep(Duration::from_secs(PHASE_SECONDS));
    let killed_unix_millis = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    drop(collector);
    let report = finish(load);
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
