//! Checks the JSON report of `tidings load`.

use std::process::Child;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::figures::Figures;
use crate::wait::wait_until;

/// Duration of a load that the test interrupts when its scenario is complete.
pub const MAX_LOAD_SECS: u64 = 600;
/// Time that a load continues after its scenario, so that clients also exercise the final state.
pub const COOLDOWN: Duration = Duration::from_secs(2);

/// Sends SIGINT to a load once its handler is installed. The load then verifies and reports.
pub fn interrupt(load: &Child) {
    wait_until("the load handles SIGINT", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", load.id())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & (1 << (Signal::INT.as_raw() - 1)) != 0
    });
    kill_process(Pid::from_child(load), Signal::INT).unwrap();
}

/// Returns how many announces a killed node may lose if it stores `per_second`: those that it has acknowledged since it
/// last replicated, which it does every 20 ms. Arrivals are random, so that can be four times their mean number.
pub fn excused_losses(per_second: u64) -> u64 {
    (4 * per_second).div_ceil(50)
}

/// The JSON report of `tidings load`.
pub struct Report(Value);

/// Difference between the peers that nodes return after a load and the acknowledged peers.
#[derive(Debug, Default)]
pub struct Recall {
    /// Peers that were acknowledged and have not stopped.
    pub expected: u64,
    /// Expected peers that are absent from scrape counts.
    pub uncounted: u64,
    /// Expected peers that are absent from peer lists.
    pub missing: u64,
    /// Peers that are counted or returned, but were never announced or have stopped.
    pub extra: u64,
}

impl Report {
    /// Parses the output of a load with `--json`.
    pub fn read(stdout: &[u8], stderr: &[u8]) -> Self {
        let errors = String::from_utf8_lossy(stderr);
        Self(serde_json::from_slice(stdout).unwrap_or_else(|e| panic!("{e}: {errors}")))
    }

    pub fn json(&self) -> &Value {
        &self.0
    }

    /// Returns the number of responses in the load phase.
    pub fn responses(&self) -> u64 {
        self.0["load"]["requests"]["responses"].as_u64().unwrap()
    }

    /// Returns the number of requests that were rejected, lost or unsent, or got a malformed response.
    pub fn errors(&self) -> u64 {
        let load = &self.0["load"];
        let faults = [&load["errors"]["count"], &load["malformed"]["count"], &load["lost"], &load["unsent"]];
        faults.into_iter().map(|count| count.as_u64().unwrap()).sum()
    }

    /// Prints failed requests by kind and by second.
    pub fn print_errors(&self) {
        if self.errors() == 0 {
            return;
        }
        let load = &self.0["load"];
        for kind in ["errors", "malformed", "lost", "unsent", "socket_errors"] {
            println!("{kind}: {}", load[kind]);
        }
        for row in load["timeline"].as_array().into_iter().flatten() {
            if row["errors"].as_u64().is_some_and(|errors| errors > 0) {
                println!("second {}: {} errors", row["second"], row["errors"]);
            }
        }
    }

    /// Converts a Unix time in milliseconds to an offset from the start of the load, in seconds.
    pub fn offset_secs(&self, millis: u64) -> f64 {
        (millis as f64 - self.0["load"]["started_unix_ms"].as_f64().unwrap()) / 1e3
    }

    /// Returns a sorted latency column of the timeline for the full seconds between two offsets. Panics if it is empty.
    pub fn window(&self, column: &str, from: f64, to: f64) -> Vec<Duration> {
        let rows = self.0["load"]["timeline"].as_array().unwrap().iter();
        let rows = rows.filter(|row| (from..=to - 1.0).contains(&row["second"].as_f64().unwrap()));
        let values = rows.map(|row| Duration::from_micros(row[column].as_u64().unwrap()));
        // A second without replies reports zero.
        let mut values: Vec<_> = values.filter(|value| !value.is_zero()).collect();
        assert!(!values.is_empty(), "no latency sample between {from} s and {to} s");
        values.sort_unstable();
        values
    }

    /// Returns the highest per-second p99 and the maximum latency between two offsets, given in seconds.
    pub fn latency(&self, from: f64, to: f64) -> [Duration; 2] {
        ["p99_us", "max_us"].map(|column| self.window(column, from, to).pop().unwrap())
    }

    /// Returns the median per-second p99 between two offsets, given in seconds.
    pub fn median_p99(&self, from: f64, to: f64) -> Duration {
        crate::comparison::median(self.window("p99_us", from, to))
    }

    /// Formats the p99 of each second, in milliseconds.
    pub fn p99_timeline(&self) -> String {
        let rows = self.0["load"]["timeline"].as_array().unwrap().iter();
        rows.map(|row| format!("{:.1} ", row["p99_us"].as_f64().unwrap() / 1e3)).collect()
    }

    /// Returns the worst value of each field over all `--verify-at` nodes.
    pub fn recall(&self) -> Recall {
        let at = self.0["verify"]["recall_at"].as_object().unwrap_or_else(|| panic!("no verify phase: {:#}", self.0));
        let recall = at.values().fold(Recall::default(), |worst, it| {
            let number = |value: &Value| value.as_u64().unwrap();
            let sample = &it["sample"];
            Recall {
                expected: worst.expected.max(number(&it["expected"])),
                uncounted: worst.uncounted.max(number(&it["expected"]) - number(&it["known"])),
                missing: worst.missing.max(number(&sample["missing"])),
                extra: worst
                    .extra
                    .max(number(&it["extra"]) + number(&sample["unexpected"]) + number(&sample["resurrected"])),
            }
        });
        assert!(recall.expected > 0, "no peer was verified");
        recall
    }

    /// Prints the verification result of each node.
    pub fn print_recall(&self) {
        for (node, it) in self.0["verify"]["recall_at"].as_object().into_iter().flatten() {
            println!(
                "{node}: known {} of {}, {} surplus; peer lists: {}",
                it["known"], it["expected"], it["extra"], it["sample"]
            );
        }
    }

    /// Applies [`check_safety`] to this report.
    pub fn check(&self, figures: &mut Figures, max_lost: u64) {
        check_safety(figures, std::slice::from_ref(self), max_lost, 0);
    }
}

/// Asserts that no request failed, at most `max_lost` acknowledged peers are missing, and at most `max_surplus` are
/// surplus. A crash leaves a surplus peer if it loses a stop.
///
/// Retries are reported. They occur only with `--failover`, where a client tries each of its nodes once.
pub fn check_safety(figures: &mut Figures, reports: &[Report], max_lost: u64, max_surplus: u64) {
    let mut expected = 0;
    let mut missing = 0;
    let mut surplus = 0;
    for report in reports {
        report.print_errors();
        report.print_recall();
        let recall = report.recall();
        expected += recall.expected;
        missing += recall.missing.max(recall.uncounted);
        surplus += recall.extra;
    }
    let sum = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    let errors = sum(Report::errors);
    let replies = sum(Report::responses);
    assert!(replies > 0, "the load received no replies");
    let retries = sum(|report| report.0["load"]["retries"].as_u64().unwrap());
    figures.check("client errors", format!("{errors} of {replies}, {retries} retries"), 0, errors == 0);
    let value = format!("{missing} of {expected}");
    figures.check("acknowledged peers missing", value, format!("≤ {max_lost}"), missing <= max_lost);
    figures.check("surplus peers", surplus, format!("≤ {max_surplus}"), surplus <= max_surplus);
}
