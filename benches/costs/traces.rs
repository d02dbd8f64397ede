//! Measures tracing overhead: replies per CPU second, and client latency when the collector is killed.
//!
//! Run by `tests/acceptance traces`, with the tracker on core 0 and the load generator and collector on core 1.

use std::time::{Duration, SystemTime};

use serde_json::Value;
use tidings_testkit::comparison::{Comparison, Variant, Work, finish_load, median, spawn_load};
use tidings_testkit::figures::{Figures, cores};
use tidings_testkit::tracker::TrackerProcess;

use super::receiver::Receiver;

const POPULATION: &str = "--swarms 100000 --peers 500000";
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

fn start(receiver: &Receiver, tracing: Tracing) -> TrackerProcess {
    let mut settings = vec!["announce.threads=1".to_owned()];
    match tracing {
        Tracing::Off => settings.push("telemetry.trace_buffer_size=0B".into()),
        Tracing::BufferOnly => {}
        Tracing::Exported(ratio) => settings.extend([receiver.setting(), format!("telemetry.sample_ratio={ratio}")]),
    }
    TrackerProcess::start_with(cores()[0], &settings, &[])
}

/// Returns the numbers of exported and dropped spans.
fn spans(tracker: &TrackerProcess) -> [f64; 2] {
    let metrics = tracker.metrics();
    let [exported, full, failed] = ["exported", "queue_full", "failed"]
        .map(|outcome| metrics.sum("tidings_trace_spans_total", &[outcome]).max(0.0));
    [exported, full + failed]
}

/// The p99 and the slowest reply of each second of a load, in microseconds.
fn by_second(load: &Value) -> Vec<[f64; 2]> {
    let rows = load["timeline"].as_array().unwrap().iter();
    rows.map(|row| ["p99_us", "max_us"].map(|name| row[name].as_f64().unwrap())).collect()
}

#[test]
#[ignore = "acceptance"]
fn tracing_overhead_is_bounded() {
    let mut receiver = Receiver::discarding();
    let variant = |name, config, min_ratio| Variant { name, config, min_ratio: Some(min_ratio) };
    let comparison = Comparison {
        baseline: Tracing::Off,
        variants: vec![
            variant("with the last traces kept in memory", Tracing::BufferOnly, 0.98),
            variant("with one announce in 10,000 traced", Tracing::Exported(0.0001), 0.98),
            variant("with one announce in 100 traced", Tracing::Exported(0.01), 0.95),
        ],
        population: POPULATION,
        rounds: 9,
        turns: 4,
    };
    let mut figures = Figures::default();
    let mut dropped = 0.0;
    let mut capacity = 0.0f64;
    let verify = |tracing: &Tracing, tracker: &TrackerProcess, work: Work| {
        let [exported, lost] = spans(tracker);
        dropped += lost;
        capacity = capacity.max(work.replies / comparison.measured_seconds());
        match tracing {
            // Each sampled announce has five spans.
            Tracing::Exported(ratio) => assert!(exported + lost >= 4.5 * ratio * work.replies, "{exported} spans"),
            Tracing::Off | Tracing::BufferOnly => assert_eq!(exported, 0.0),
        }
    };
    comparison.run(&mut figures, |tracing| start(&receiver, *tracing), verify);

    let tracker = start(&receiver, Tracing::Exported(0.01));
    let rate = (capacity / 2.0) as u64;
    let args = format!("{POPULATION} --mode open --rate {rate} --duration {}s --timeout 2s", 2 * PHASE_SECONDS);
    let load = spawn_load(&tracker, &args);
    std::thread::sleep(Duration::from_secs(PHASE_SECONDS));
    let killed = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    receiver.kill();
    let json = finish_load(load);
    let load = &json["load"];
    let killed = (killed - load["started_unix_ms"].as_f64().unwrap() / 1e3) as usize;
    let lost = load["lost"].as_u64().unwrap() + load["unsent"].as_u64().unwrap();

    figures.timing("spans dropped by then", dropped, 0, dropped == 0.0);
    check_latency(&mut figures, &by_second(load), killed);
    figures.zero("replies lost around the collector failure", lost);
    figures.assert_passed();
}

/// Compares latency after the collector is killed with the preceding seconds as the baseline.
fn check_latency(figures: &mut Figures, rows: &[[f64; 2]], killed: usize) {
    println!("p99 and slowest reply of each second, in microseconds, killed in second {killed}: {rows:?}");
    assert!((1..rows.len()).contains(&killed), "the collector was not killed during the load");
    // The first second includes the start of the load, so it counts only if there is no other.
    let before = &rows[usize::from(killed > 1).min(killed)..killed];
    let (after, soon) = (&rows[killed..], &rows[killed..rows.len().min(killed + 2)]);

    let mut latency = |name: &str, after: &[[f64; 2]], at: usize, over: fn(Vec<f64>) -> f64, floor: f64| {
        let of = |seconds: &[[f64; 2]]| {
            let values: Vec<f64> = seconds.iter().map(|row| row[at]).collect();
            over(values) / 1e3
        };
        let (before, after, floor) = (of(before), of(after), floor / 1e3);
        let bound = floor.max(1.5 * before);
        let value = format!("{after:.3} ms, before {before:.3} ms");
        figures.timing(name, value, format!("≤ {bound:.3} ms"), after <= bound);
    };
    let worst = |values: Vec<f64>| values.into_iter().fold(0.0, f64::max);
    latency("p99 in the second of the collector failure or the next", soon, 0, worst, 5e3);
    latency("p99 from then on, median second", after, 0, median, 1e3);
    latency("slowest reply from then on, median second", after, 1, median, 5e3);
}
