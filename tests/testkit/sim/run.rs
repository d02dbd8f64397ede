//! Runs a plan and checks all invariants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tidings_common::clock::Uptime;
use turmoil::{Builder, Sim};

use super::chaos::{self, Chaos, client_name};
use super::dump::Dump;
use super::invariants::convergence;
use super::node::Command;
use super::operator;
use super::plan::{Event, Plan, Profile};
use super::webtorrent::browsers::Browsers;
use super::{EPOCH, Violation, World, clients, invariants, webtorrent};

/// Length of a simulation step. Timers within a host are exact; message delays are rounded up to a step.
pub const STEP: Duration = Duration::from_millis(20);
/// Steps between periodic invariant checks.
const STEPS_PER_CHECK: u32 = 5;

/// The result of a run.
#[derive(Debug, PartialEq)]
pub struct RunReport {
    pub violations: Vec<Violation>,
    pub trace: Vec<String>,
    pub checks: BTreeMap<&'static str, u64>,
}

/// The hosts of all nodes and clients, and the faults among them.
pub struct Simulation {
    pub world: Arc<World>,
    pub(super) sim: Sim<'static>,
    pub(super) chaos: Chaos,
    steps: u32,
    observed: invariants::Observations,
}

impl Simulation {
    pub fn new(plan: Plan) -> Self {
        let world = World::new(plan);
        let plan = &world.plan;
        webtorrent::seed(plan.seed);
        let mut sim = Builder::new()
            .rng_seed(plan.seed)
            .epoch(UNIX_EPOCH + Duration::from_millis(EPOCH))
            .simulation_duration(Duration::from_secs(3600))
            .tick_duration(STEP)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(plan.local_latency)
            .tcp_capacity(4096)
            // All clients of a region share one socket, and a node that resumes answers all their bursts at once.
            .udp_capacity(4096)
            .build();
        for node in 0..plan.nodes.len() {
            chaos::add_node(&world, &mut sim, node);
        }
        for region in 0..plan.regions {
            let world = world.clone();
            sim.host(client_name(region), move || clients::run(world.clone(), region));
        }
        Self { chaos: Chaos::new(&world), world, sim, steps: 0, observed: invariants::Observations::default() }
    }

    /// Applies an event immediately.
    pub fn apply(&mut self, event: Event) {
        self.chaos.apply(&mut self.sim, event);
    }

    /// Advances the time by one [`STEP`].
    ///
    /// # Panics
    /// If a node fails to start.
    pub fn step(&mut self) {
        self.chaos.step(&mut self.sim);
        self.sim.step().expect("no host fails");
        *self.world.time.lock() = Uptime::ZERO + self.sim.elapsed();
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_CHECK) {
            invariants::check_periodic(&self.world, &mut self.observed);
        }
    }

    /// Runs the rest of the plan, and checks the final state.
    fn finish(&mut self, mut each_second: impl FnMut(Uptime)) {
        let world = self.world.clone();
        let plan = &world.plan;
        let mut dumps = None;
        let mut browsers = plan.webtorrent.then(|| Browsers::new(&world));
        loop {
            let now = world.now();
            if self.steps.is_multiple_of(50) {
                each_second(now);
            }
            self.step();
            if dumps.is_none() && now >= plan.end {
                dumps = Some(request_dumps(&world));
            }
            browsers.take_if(Browsers::step);
            let final_reads_done = world.oracle.lock().final_reads_done == plan.regions;
            let rest = match plan.profile {
                _ if final_reads_done => 1,
                Profile::Steady => 2,
                _ => 60,
            };
            if browsers.is_none() && now >= plan.end + Duration::from_secs(rest) {
                break;
            }
        }
        let taken = take_dumps(&world, dumps.unwrap_or_default());
        let lagging = invariants::check_final(&world, &taken, &self.observed);
        if !lagging.is_empty() {
            self.run_until(plan.end + convergence::ROTATION_END);
            let dumps = request_dumps(&world);
            self.run_until(world.now() + Duration::from_secs(1));
            convergence::check_lagging_counts(&world, &take_dumps(&world, dumps), &lagging);
        }
    }

    fn run_until(&mut self, end: Uptime) {
        while self.world.now() < end {
            self.step();
        }
    }
}

impl Drop for Simulation {
    /// The clocks of the members refer to the world, which would keep both alive.
    fn drop(&mut self) {
        let running: Vec<_> = self.world.nodes.lock().values_mut().map(|node| node.running.take()).collect();
        drop(running);
    }
}

/// Runs a plan, calling `each_second` once per simulated second in which no operator is at work.
pub fn run(plan: Plan, each_second: impl FnMut(Uptime)) -> RunReport {
    let mut simulation = Simulation::new(plan);
    let world = simulation.world.clone();
    match world.plan.profile {
        Profile::Years => operator::private::run(&mut simulation),
        Profile::Counts => _ = operator::counts::run(&mut simulation),
        Profile::Operations if operator::public::run(&mut simulation).is_err() => {}
        _ => simulation.finish(each_second),
    }
    drop(simulation);
    RunReport { violations: world.violations(), checks: world.checks(), trace: world.take_trace() }
}

type Dumps = Vec<(usize, Arc<Mutex<Option<Dump>>>)>;

fn request_dumps(world: &World) -> Dumps {
    let nodes = world.nodes.lock();
    let members = nodes.iter().filter(|(_, node)| !node.is_excluded() && !node.gone);
    members
        .map(|(&at, node)| {
            let to = Arc::<Mutex<Option<Dump>>>::default();
            if let Some(running) = &node.running {
                let _ = running.commands.send(Command::Dump(to.clone()));
            }
            (at, to)
        })
        .collect()
}

fn take_dumps(world: &World, dumps: Dumps) -> BTreeMap<usize, Dump> {
    let mut taken = BTreeMap::new();
    for (node, dump) in dumps {
        match dump.lock().take() {
            Some(dump) => _ = taken.insert(node, dump),
            None => world.violated("run", format!("n{node} is down or unresponsive at the end of the run")),
        }
    }
    taken
}
