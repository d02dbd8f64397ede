//! Measures tracing overhead: replies per CPU second, and client latency when the collector is killed.
//!
//! Run by `tests/acceptance traces`, with the tracker on core 0 and the load generator and collector on core 1.
//! `TRACES_SECONDS` and `TRACES_ROUNDS` set the scale.

use std::time::{Duration, SystemTime};

use serde_json::Value;
use tidings_testkit::binary::env_number;
use tidings_testkit::comparison::{MeasuredTracker, finish_load, median, pin_to_core, spawn_load};
use tidings_testkit::figures::{Figures, choose, cores, is_full_scale};
use tidings_testkit::tracker::TrackerProcess;

use super::receiver::Receiver;

/// Measurements per ratio and round.
const TURNS: usize = 4;
/// The default: one announce in 10,000 is traced, and spans stay in memory.
const BUFFER_ONLY: &str = "the default without a collector";
/// Seconds of load before and after the collector is killed.
const PHASE_SECONDS: u64 = 10;

fn start(core: Option<u64>, receiver: &Receiver, ratio: Option<&str>) -> TrackerProcess {
    let mut settings = vec!["announce.threads=1".to_owned()];
    match ratio {
        Some(BUFFER_ONLY) => {}
        Some(ratio) => settings.extend([receiver.setting(), format!("telemetry.sample_ratio={ratio}")]),
        None => settings.push("telemetry.trace_buffer_size=0B".into()),
    }
    TrackerProcess::start_with(core, &settings, &[])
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
    let (seconds, cores) = (env_number("TRACES_SECONDS", choose(1, 2)), cores());
    pin_to_core(cores[1]);
    let mut receiver = Receiver::discarding();
    let population = choose("--swarms 100 --peers 2000", "--swarms 100000 --peers 500000");
    let ratios = [None, Some(BUFFER_ONLY), Some("0.0001"), Some("0.01")];
    let mut relative = [const { Vec::new() }; 3];
    let (mut capacity, mut dropped) = (0.0f64, 0.0);
    for round in 0..choose(1, env_number("TRACES_ROUNDS", 9)) {
        // Memory layout affects speed, so each round starts new processes in a different order.
        let mut compared = ratios.map(|_| None);
        for at in 0..ratios.len() {
            let at = (round as usize + at) % ratios.len();
            let tracker = start(cores[0], &receiver, ratios[at]);
            compared[at] = Some(MeasuredTracker::new(tracker, cores[1], population, choose(1, seconds * 2)));
        }
        let mut compared = compared.map(Option::unwrap);
        // Interleave the measurements to cancel out drift in machine speed.
        for turn in 0..choose(1, TURNS) {
            for at in 0..ratios.len() {
                let per_second = compared[(turn + at) % ratios.len()].measure(cores[1], population, seconds);
                capacity = capacity.max(per_second);
            }
        }
        for (named, it) in ratios.iter().zip(&compared) {
            let [exported, lost] = spans(&it.tracker);
            dropped += lost;
            // Each sampled announce has five spans; in a short run there may be none by chance.
            let ratio = named.filter(|ratio| *ratio != BUFFER_ONLY);
            let sampled = ratio.map_or(0.0, |ratio| it.responses * ratio.parse::<f64>().unwrap());
            let enough = !is_full_scale() || exported + lost >= 4.5 * sampled;
            assert!(enough && (ratio.is_some() || exported == 0.0), "{exported} spans of {sampled} announces");
            let (rate, ratio) = (it.rate(), named.unwrap_or("off"));
            println!("round {round}: {rate:.0} replies per CPU second at {ratio}, {exported} spans, {lost} lost");
        }
        (0..3).for_each(|at| relative[at].push(compared[at + 1].rate() / compared[0].rate()));
    }
    println!("against tracing off, round by round: {relative:.3?}");
    let [kept, low, high] = relative.map(median);

    let tracker = start(cores[0], &receiver, Some("0.01"));
    let rate = choose(200, (capacity / 2.0) as u64);
    let length = choose(2, PHASE_SECONDS) * 2;
    let load = spawn_load(
        cores[1],
        &tracker,
        &format!("{population} --mode open --rate {rate} --duration {length}s --timeout {}", choose("30s", "2s")),
    );
    std::thread::sleep(Duration::from_secs(length / 2));
    let killed = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    receiver.kill();
    let json = finish_load(load);
    let load = &json["load"];
    let killed = (killed - load["started_unix_ms"].as_f64().unwrap() / 1e3) as usize;
    let lost = load["lost"].as_u64().unwrap() + load["unsent"].as_u64().unwrap();

    let mut figures = Figures::default();
    let mut share = |name: &str, share: f64, bound: f64| {
        figures.timing(name, format!("{share:.3}"), format!("≥ {bound} of tracing off"), share >= bound);
    };
    share("replies per CPU second with the last traces kept in memory", kept, 0.98);
    share("replies per CPU second with one announce in 10,000 traced", low, 0.98);
    share("replies per CPU second with one announce in 100 traced", high, 0.95);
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
