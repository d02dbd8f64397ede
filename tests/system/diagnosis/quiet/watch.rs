//! Runs `tidings status` every second, and keeps the history of all conditions.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::namespace::enter;
use tidings_testkit::wait::WAIT_TIMEOUT;

use super::{Run, seconds};
use crate::diagnosis::is_due_to_other_tests;
use crate::diagnosis::operator::FOUR_NODES;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each node is asked every four polls, so a condition that only one shows is absent from the others.
const MAX_GAP: Duration = Duration::from_secs(6);
/// These compare the traffic of the nodes. Here, only a restart is a reason for them.
const TRAFFIC_CONDITIONS: [&str; 1] = ["clients_affected"];

pub(super) struct Watch<'a> {
    /// The operator's network namespace.
    namespace: &'a File,
    run: &'a Run,
    addresses: BTreeMap<&'static str, Ipv4Addr>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last one has not ended while its node is away.
    restarts: Vec<Restart>,
    episodes: Vec<Episode>,
    answered_polls: u64,
    failed_polls: u64,
}

struct Restart {
    node: &'static str,
    time: Range<Duration>,
}

/// A time during which one condition was raised with one severity.
struct Episode {
    /// As it was first seen.
    condition: Value,
    first_seen: Duration,
    last_seen: Duration,
}

impl<'a> Watch<'a> {
    pub(super) fn new(cluster: &Cluster, namespace: &'a File, run: &'a Run) -> Self {
        let addresses = FOUR_NODES.map(|node| (node, cluster.network.ip(node))).into();
        Self { namespace, run, addresses, state: Mutex::default() }
    }

    /// Returns the output of `tidings status --json` at a node.
    fn status(&self, node: &str) -> Result<Value, String> {
        let mut command = Command::new(binary());
        command.env_clear().args(["status", "--json", "--admin", &format!("{}:7070", self.addresses[node])]);
        let output = enter(self.namespace, || command.output()).map_err(|error| error.to_string())?;
        let status: Option<Value> = serde_json::from_slice(&output.stdout).ok();
        let status = status.filter(|status| status["conditions"].is_array());
        status.ok_or_else(|| String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }

    /// Checks that `status` at a node lists all nodes as up, and neither an error nor missing data.
    pub(super) fn shows_all_up(&self, node: &str) -> Result<(), String> {
        // An operator does not ask fifty times a second.
        sleep(Duration::from_millis(200));
        let status = self.status(node)?;
        let up = status["members"].as_array().into_iter().flatten().filter(|member| member["state"] == "up");
        let is_obstacle =
            |it: &Value| it["severity"] == "error" || it["name"] == "loading" || it["name"] == "under_replicated";
        let is_ready = up.count() == FOUR_NODES.len() && !conditions(&status).any(is_obstacle);
        if is_ready { Ok(()) } else { Err(status.to_string()) }
    }

    /// Checks that `status` shows no condition at any node.
    pub(super) fn shows_no_condition(&self) -> Result<(), String> {
        sleep(Duration::from_millis(200));
        for node in FOUR_NODES {
            if let Some(condition) = conditions(&self.status(node)?).find(|it| !is_due_to_other_tests(it)) {
                return Err(describe(condition));
            }
        }
        Ok(())
    }

    /// Returns a remaining condition instead of panicking, so that the history is still printed.
    pub(super) fn wait_for_no_condition(&self) -> Result<(), String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let result = self.shows_no_condition();
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
        }
    }

    pub(super) fn begin_restart(&self, node: &'static str) {
        self.state.lock().restarts.push(Restart { node, time: self.run.elapsed()..Duration::MAX });
    }

    pub(super) fn end_restart(&self) {
        self.state.lock().restarts.last_mut().unwrap().time.end = self.run.elapsed();
    }

    /// Asks the nodes in turn until the run is over. One that restarts is not asked, as the guide expects it to fail.
    pub(super) fn run(&self) {
        let mut nodes = FOUR_NODES.into_iter().cycle();
        self.run.repeat(POLL_INTERVAL, || {
            let began = self.run.elapsed();
            let node = nodes.find(|node| !self.state.lock().has_restarted_since(node, began)).unwrap();
            let status = self.status(node);
            let mut state = self.state.lock();
            match status {
                Ok(status) => {
                    state.answered_polls += 1;
                    for condition in conditions(&status) {
                        state.record(condition, node, self.run);
                    }
                }
                Err(_) if state.has_restarted_since(node, began) => {}
                Err(error) => {
                    self.run.log(&format!("status at {node} has failed: {error}"));
                    state.failed_polls += 1;
                }
            }
        });
    }

    /// Prints every condition that was seen, and checks that none was a false alarm.
    pub(super) fn check(&self, figures: &mut Figures, duration: Duration) {
        let state = self.state.lock();
        for Episode { condition, first_seen, last_seen } in &state.episodes {
            let lasted = *last_seen - *first_seen + POLL_INTERVAL;
            figures.note(&format!("from {first_seen:.0?} for {lasted:.0?}"), describe(condition));
        }
        let errors = state.episodes.iter().filter(|it| it.condition["severity"] != "warning");
        figures.zero("errors", errors.count() as u64);
        let about_traffic = |it: &&Episode| TRAFFIC_CONDITIONS.iter().any(|name| it.condition["name"] == *name);
        let false_alarms = state.episodes.iter().filter(about_traffic).filter(|it| !state.is_due_to_restart(it));
        figures.zero("warnings about the traffic that no restart explains", false_alarms.count() as u64);
        figures.zero("failed polls", state.failed_polls);
        let least = duration.as_secs() / 2;
        figures.check("answered polls", state.answered_polls, format!("≥ {least}"), state.answered_polls >= least);
    }
}

impl State {
    fn has_restarted_since(&self, node: &str, time: Duration) -> bool {
        self.restarts.iter().any(|restart| restart.node == node && restart.time.end >= time)
    }

    fn record(&mut self, condition: &Value, node: &str, run: &Run) {
        let now = run.elapsed();
        let is_same = |other: &Value| ["name", "subject", "severity"].iter().all(|key| other[key] == condition[key]);
        match self.episodes.iter_mut().rfind(|it| is_same(&it.condition) && now - it.last_seen <= MAX_GAP) {
            Some(episode) => episode.last_seen = now,
            None => {
                run.log(&format!("at {node}: {}", describe(condition)));
                self.episodes.push(Episode { condition: condition.clone(), first_seen: now, last_seen: now });
            }
        }
    }

    /// Whether it has begun with a restart, and has cleared once that had left the rule's window.
    fn is_due_to_restart(&self, episode: &Episode) -> bool {
        let has_begun = |it: &Restart| (it.time.start..it.time.end + seconds(10, 60)).contains(&episode.first_seen);
        let has_cleared = |last: &Restart| episode.last_seen < last.time.end + Duration::from_mins(3);
        self.restarts.iter().any(has_begun) && self.restarts.last().is_some_and(has_cleared)
    }
}

fn conditions(status: &Value) -> impl Iterator<Item = &Value> {
    status["conditions"].as_array().into_iter().flatten()
}

fn describe(condition: &Value) -> String {
    let [severity, name, subject, cause] =
        ["severity", "name", "subject", "cause"].map(|key| condition[key].as_str().unwrap_or_default());
    format!("{severity}: {name} ({subject}): {cause}")
}
