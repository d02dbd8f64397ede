//! CPU cost comparisons. Trackers alternate under the same load, so that drift in machine speed affects them equally.

use std::collections::BTreeMap;
use std::iter::once;
use std::net::SocketAddr;
use std::ops::AddAssign;

use serde_json::Value;
use tidings_testkit::comparison::median;
use tidings_testkit::load_report::finish;
use tidings_testkit::tracker::TrackerProcess;

use crate::processes::spawn_load;

/// Flags of `tidings load` for the peers that most benches use.
pub const POPULATION: &str = "--swarms 100000 --peers 500000";
/// Long enough for a node to store all peers.
const WARM_UP_SECONDS: u64 = 4;
const TURN_SECONDS: u64 = 2;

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
        let load = spawn_load(subject.udp(), &format!("{population} --duration {seconds}s"));
        let replies = if subject.refuses_all() {
            let json: Value = serde_json::from_slice(&load.wait_with_output().unwrap().stdout).unwrap();
            assert_eq!(json["load"]["announce"]["responses"], 0);
            json["load"]["errors"]["count"].as_f64().unwrap() + json["load"]["responses"].as_f64().unwrap()
        } else {
            finish(load).json()["load"]["responses"].as_f64().unwrap()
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
}

/// Compares the replies per CPU second of several configurations.
pub struct Comparison<'a, C> {
    pub baseline: C,
    pub variants: Vec<Variant<C>>,
    /// Flags of `tidings load`.
    pub population: &'a str,
    /// Each round has new processes, because memory layout affects speed.
    pub rounds: usize,
    /// Measurements per node and round.
    pub turns: usize,
}

impl<C> Comparison<'_, C> {
    /// Returns for how long each node is measured in a round.
    pub fn measured_seconds(&self) -> f64 {
        self.turns as f64 * TURN_SECONDS as f64
    }

    /// Prints each variant's median ratio. After each round, `verify` gets every node with its measured work, to check
    /// that the feature was at work.
    pub fn run<S: Subject>(&self, mut start: impl FnMut(&C) -> S, mut verify: impl FnMut(&C, &S, Work)) {
        let configs: Vec<&C> = once(&self.baseline).chain(self.variants.iter().map(|it| &it.config)).collect();
        let order = |shift: usize| (0..configs.len()).cycle().skip(shift).take(configs.len());
        let mut ratios = vec![Vec::new(); self.variants.len()];
        for round in 0..self.rounds {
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
            println!("replies per CPU second {}: {:.3} of the baseline", variant.name, median(ratios));
        }
    }
}
