//! CPU cost comparisons. Trackers alternate under the same load, so that drift in machine speed affects them equally.

use std::collections::BTreeMap;
use std::iter::once;
use std::net::SocketAddr;
use std::ops::AddAssign;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::binary::{command, env_number};
use super::figures::{Figures, cores};
use super::tracker::TrackerProcess;

/// Long enough for a node to store all peers.
const WARM_UP_SECONDS: u64 = 4;
const TURN_SECONDS: u64 = 2;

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

/// Starts `tidings load` against a node, on the load generator's core.
pub fn spawn_load(subject: &impl Subject, args: &str) -> Child {
    let mut command = command(cores()[1]);
    command.args(["load", "--json", "--target", &format!("udp://{}", subject.udp())]).args(args.split_whitespace());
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

/// A node whose cost is measured.
pub trait Subject {
    fn udp(&self) -> SocketAddr;

    /// Returns the CPU time of all threads, once the work that earlier requests have caused is done.
    fn cpu_seconds(&self) -> f64;

    /// Whether it answers every announce with an error, which then counts as a reply.
    fn refuses_all(&self) -> bool {
        false
    }
}

impl Subject for TrackerProcess {
    fn udp(&self) -> SocketAddr {
        self.udp[0]
    }

    fn cpu_seconds(&self) -> f64 {
        self.metrics().sum("process_cpu_seconds_total", &[])
    }
}

/// The replies that a node has sent, and the time that they took.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    pub replies: f64,
    pub cpu_seconds: f64,
}

impl Work {
    /// Saturates `subject` for `seconds` from the load generator's core. `population` are flags of `tidings load`.
    pub fn measure(subject: &impl Subject, population: &str, seconds: u64) -> Self {
        let before = subject.cpu_seconds();
        let load = spawn_load(subject, &format!("{population} --duration {seconds}s"));
        let replies = if subject.refuses_all() {
            let json: Value = serde_json::from_slice(&load.wait_with_output().unwrap().stdout).unwrap();
            assert_eq!(json["load"]["announce"]["responses"], 0);
            json["load"]["errors"]["count"].as_f64().unwrap() + json["load"]["responses"].as_f64().unwrap()
        } else {
            finish_load(load)["load"]["responses"].as_f64().unwrap()
        };
        Self { replies, cpu_seconds: subject.cpu_seconds() - before }
    }

    /// Returns the replies per CPU second. Panics if nothing was measured.
    pub fn rate(self) -> f64 {
        assert!(self.replies > 0.0 && self.cpu_seconds > 0.0, "empty CPU sample");
        self.replies / self.cpu_seconds
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Self) {
        self.replies += other.replies;
        self.cpu_seconds += other.cpu_seconds;
    }
}

/// A row of a [`Comparison`].
pub struct Variant<C> {
    pub name: &'static str,
    /// Passed to the function that starts a node.
    pub config: C,
    /// Lower bound on the replies per CPU second, relative to the baseline. `None` only reports the figure.
    pub min_ratio: Option<f64>,
}

/// Compares the replies per CPU second of several configurations. `COST_ROUNDS` overrides the number of rounds.
pub struct Comparison<C> {
    pub baseline: C,
    pub variants: Vec<Variant<C>>,
    /// Flags of `tidings load`.
    pub population: &'static str,
    /// Each round has new processes, because memory layout affects speed.
    pub rounds: u64,
    /// Measurements per node and round.
    pub turns: usize,
}

impl<C> Comparison<C> {
    /// Returns for how long each node is measured in a round.
    pub fn measured_seconds(&self) -> f64 {
        self.turns as f64 * TURN_SECONDS as f64
    }

    /// Records each variant's median ratio. After each round, `verify` gets every node with its measured work, to check
    /// that the feature was at work.
    pub fn run<S: Subject>(
        &self,
        figures: &mut Figures,
        mut start: impl FnMut(&C) -> S,
        mut verify: impl FnMut(&C, &S, Work),
    ) {
        pin_to_core(cores()[1]);
        let configs: Vec<&C> = once(&self.baseline).chain(self.variants.iter().map(|it| &it.config)).collect();
        let order = |shift: usize| (0..configs.len()).cycle().skip(shift).take(configs.len());
        let mut ratios = vec![Vec::new(); self.variants.len()];
        for round in 0..env_number("COST_ROUNDS", self.rounds) as usize {
            let mut nodes = BTreeMap::new();
            for at in order(round) {
                let node = start(configs[at]);
                Work::measure(&node, self.population, WARM_UP_SECONDS);
                nodes.insert(at, node);
            }
            let mut work = vec![Work::default(); configs.len()];
            for at in (0..self.turns).flat_map(order) {
                work[at] += Work::measure(&nodes[&at], self.population, TURN_SECONDS);
            }
            for (at, node) in &nodes {
                verify(configs[*at], node, work[*at]);
            }
            println!("round {round}: {:.0?} replies per CPU second", Vec::from_iter(work.iter().map(|it| it.rate())));
            for (ratios, variant) in ratios.iter_mut().zip(&work[1..]) {
                ratios.push(variant.rate() / work[0].rate());
            }
        }
        for (variant, ratios) in self.variants.iter().zip(ratios) {
            let name = format!("replies per CPU second {}", variant.name);
            let ratio = median(ratios);
            match variant.min_ratio {
                Some(min) => figures.check(&name, format!("{ratio:.3}"), format!("≥ {min} of baseline"), ratio >= min),
                None => figures.note(&name, format!("{ratio:.3} of baseline")),
            }
        }
    }
}
