//! CPU cost comparisons. Trackers alternate under the same load, so that drift in machine speed affects them equally.

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::binary::command;
use super::tracker::TrackerProcess;

/// Pins all threads of this process to `core`, if given.
pub fn pin_to_core(core: Option<u64>) {
    if let Some(core) = core {
        let status = Command::new("taskset")
            .args(["-a", "-cp", &core.to_string(), &std::process::id().to_string()])
            .stdout(Stdio::null())
            .status();
        assert!(status.unwrap().success());
    }
}

/// Starts `tidings load` against a tracker's IPv4 UDP frontend.
pub fn spawn_load(core: Option<u64>, tracker: &TrackerProcess, args: &str) -> Child {
    let mut command = command(core);
    command.args(["load", "--json", "--target", &format!("udp://{}", tracker.udp[0])]).args(args.split_whitespace());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits for a load to succeed and returns its JSON report.
pub fn finish_load(load: Child) -> Value {
    let output = load.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {errors}"))
}

/// Returns the median, or the upper of the two middle values if the count is even.
///
/// # Panics
/// Panics if the sample is empty or cannot be ordered (NaN).
#[track_caller]
pub fn median<T: PartialOrd>(mut values: Vec<T>) -> T {
    assert!(!values.is_empty(), "median of an empty sample");
    values.sort_by(|a, b| a.partial_cmp(b).expect("sample contains NaN"));
    values.swap_remove(values.len() / 2)
}

/// A tracker with its accumulated responses and CPU time.
pub struct MeasuredTracker {
    pub tracker: TrackerProcess,
    pub responses: f64,
    cpu: f64,
}

impl MeasuredTracker {
    /// Warms up the tracker for `seconds`, so that it stores all peers. The warm-up is not measured.
    pub fn new(tracker: TrackerProcess, core: Option<u64>, population: &str, seconds: u64) -> Self {
        let mut warm = Self { tracker, responses: 0.0, cpu: 0.0 };
        warm.measure(core, population, seconds);
        Self { responses: 0.0, cpu: 0.0, ..warm }
    }

    /// Runs one round of load and returns its replies per second.
    pub fn measure(&mut self, core: Option<u64>, population: &str, seconds: u64) -> f64 {
        let cpu = |tracker: &TrackerProcess| tracker.metrics().sum("process_cpu_seconds_total", &[]);
        let before = cpu(&self.tracker);
        let json = finish_load(spawn_load(core, &self.tracker, &format!("{population} --duration {seconds}s")));
        self.responses += json["load"]["responses"].as_f64().unwrap();
        self.cpu += cpu(&self.tracker) - before;
        json["load"]["responses_per_second"].as_f64().unwrap()
    }

    /// Returns the replies per CPU second over all rounds. Panics if nothing was measured.
    pub fn rate(&self) -> f64 {
        assert!(self.responses > 0.0 && self.cpu > 0.0, "empty CPU sample");
        self.responses / self.cpu
    }
}
