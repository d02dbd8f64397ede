//! `tidings load` in tests, and its report.

use std::process::Child;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::figures::{Figures, choose, is_full};
use super::wait::wait_until;

/// Flags for loads of quick tests. Nodes on a busy machine drop requests that have waited for more than a second; clients then
/// ask again, here for up to two minutes.
pub const PATIENCE: [&str; 4] = ["--deadline", "3s", "--tries", "40"];

/// The duration, in seconds, of a load that a quick test ends itself. Only a scenario that hangs takes this long.
pub const UNTIL_ENDED: u64 = 600;
/// How long such a load goes on after its scenario, so that clients also meet the final state.
pub const AFTERMATH: Duration = Duration::from_secs(2);

/// Ends the mixed load of a process as Ctrl-C does, once it has begun.
pub fn interrupt(load: &Child) {
    wait_until("the load handles SIGINT", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", load.id())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & (1 << (Signal::INT.as_raw() - 1)) != 0
    });
    kill_process(Pid::from_child(load), Signal::INT).unwrap();
}

/// Checks that a load has outlasted its scenario. The quick form then ends it; at full scale it runs for all of its duration.
pub fn end_after_scenario(load: &mut Child) {
    assert!(load.try_wait().unwrap().is_none(), "the load ended too early");
    if !is_full() {
        std::thread::sleep(AFTERMATH);
        interrupt(load);
    }
}

/// The report of a load.
pub struct Report(Value);

/// How the peers that a node knows after a load differ from those that it should know.
#[derive(Debug, Default)]
pub struct Recall {
    /// Peers that were acknowledged and have not stopped.
    pub expected: u64,
    /// Of these, how many the counts of a scrape lack.
    pub uncounted: u64,
    /// Of these, how many the peer lists lack.
    pub missing: u64,
    /// Peers that are counted but were never announced or have stopped.
    pub extra: u64,
}

impl Report {
    /// Parses the output of a load with `--json`.
    pub fn read(stdout: &[u8], stderr: &[u8]) -> Self {
        let errors = String::from_utf8_lossy(stderr);
        Self(serde_json::from_slice(stdout).unwrap_or_else(|e| panic!("{e}: {errors}")))
    }

    pub fn answers(&self) -> u64 {
        self.0["load"]["requests"]["answers"].as_u64().unwrap()
    }

    /// Requests of the load that failed: refused, malformed, lost or not sent.
    pub fn errors(&self) -> u64 {
        let load = &self.0["load"];
        let faults = [&load["errors"]["count"], &load["malformed"]["count"], &load["lost"], &load["unsent"]];
        faults.into_iter().map(|count| count.as_u64().unwrap()).sum()
    }

    /// Prints what failed requests had in common, and when they were due.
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

    /// Seconds from the start of the load to a time in milliseconds since the Unix epoch.
    pub fn second_of(&self, millis: u64) -> f64 {
        (millis as f64 - self.0["load"]["started_unix_ms"].as_f64().unwrap()) / 1e3
    }

    /// The highest p99 and the highest latency of the full seconds between two times of the load.
    pub fn latency(&self, from: f64, to: f64) -> [Duration; 2] {
        let rows = self.0["load"]["timeline"].as_array().unwrap().iter();
        let within = |row: &&Value| {
            let second = row["second"].as_f64().unwrap();
            second >= from && second + 1.0 <= to
        };
        rows.filter(within).fold([Duration::ZERO; 2], |most, row| {
            let row = ["p99_us", "max_us"].map(|name| Duration::from_micros(row[name].as_u64().unwrap()));
            [most[0].max(row[0]), most[1].max(row[1])]
        })
    }

    /// The median of the p99 of the full seconds between two times of the load.
    pub fn median_p99(&self, from: f64, to: f64) -> Duration {
        let rows = self.0["load"]["timeline"].as_array().unwrap().iter();
        let second = |row: &Value| row["second"].as_f64().unwrap();
        let within = rows.filter(|row| second(row) >= from && second(row) + 1.0 <= to);
        let mut p99s: Vec<u64> = within.map(|row| row["p99_us"].as_u64().unwrap()).collect();
        p99s.sort_unstable();
        Duration::from_micros(p99s.get(p99s.len() / 2).copied().unwrap_or_default())
    }

    /// The p99 of each second, in milliseconds.
    pub fn p99s(&self) -> String {
        let rows = self.0["load"]["timeline"].as_array().unwrap().iter();
        rows.map(|row| format!("{:.1} ", row["p99_us"].as_f64().unwrap() / 1e3)).collect()
    }

    /// The recall over all nodes that were asked afterwards; of each number the worst.
    pub fn recall(&self) -> Recall {
        let at = self.0["verify"]["recall_at"].as_object().unwrap_or_else(|| panic!("no node was asked: {:#}", self.0));
        at.values().fold(Recall::default(), |worst, it| {
            let number = |value: &Value| value.as_u64().unwrap();
            let sample = &it["sample"];
            Recall {
                expected: worst.expected.max(number(&it["expected"])),
                uncounted: worst.uncounted.max(number(&it["expected"]) - number(&it["known"])),
                missing: worst.missing.max(number(&sample["missing"])),
                extra: worst.extra.max(number(&it["extra"]) + number(&sample["strangers"]) + number(&sample["risen"])),
            }
        })
    }

    /// Prints what each node knows.
    pub fn print_recall(&self) {
        for (node, it) in self.0["verify"]["recall_at"].as_object().into_iter().flatten() {
            println!(
                "{node}: known {} of {}, {} too many; lists: {}",
                it["known"], it["expected"], it["extra"], it["sample"]
            );
        }
    }

    /// The figures of nearly every test: no request failed, and the cluster knows every peer that it has acknowledged and no
    /// others. Up to `may_miss` peers may be missing; if that is not 0, lost stops may leave peers, too.
    ///
    /// The quick form allows half a percent: on a busy machine replicas miss the deadline of an acknowledgement, and a request
    /// that was sent to a second node may be applied by the first one after the peer has stopped.
    pub fn judge(&self, figures: &mut Figures, may_miss: u64) {
        let recall = self.recall();
        println!("{} answers, afterwards {recall:?}, resent {}", self.answers(), self.0["load"]["resent"]);
        self.print_recall();
        let slack = choose(recall.expected / 200, 0);
        let most = may_miss.max(slack);
        let bound = if most == 0 { "0".into() } else { format!("≤ {most}") };
        self.print_errors();
        figures.none("client errors", self.errors());
        let missing = recall.missing.max(recall.uncounted);
        let known = missing <= most && recall.expected > 0;
        figures.row("acknowledged peers missing", format!("{missing} of {}", recall.expected), &bound, known);
        if may_miss == 0 {
            figures.row("peers too many", recall.extra, &bound, recall.extra <= slack);
        }
    }
}
