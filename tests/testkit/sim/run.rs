//! Runs a plan and checks all invariants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use tidings_common::clock::Uptime;
use turmoil::{Builder, Sim};

use super::chaos::{self, Chaos, client_name};
use super::dump::Dump;
use super::node::Command;
use super::plan::Plan;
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

/// Builds a simulation with the hosts of all nodes and clients.
pub fn hosts(world: &Arc<World>) -> Sim<'static> {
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
        .udp_capacity(1024)
        .build();
    for node in 0..plan.nodes.len() {
        chaos::add_node(world, &mut sim, node);
    }
    for region in 0..plan.regions {
        let world = world.clone();
        sim.host(client_name(region), move || clients::run(world.clone(), region));
    }
    sim
}

/// Runs a plan, calling `each_second` once per simulated second.
pub fn run(plan: Plan, mut each_second: impl FnMut(Uptime)) -> RunReport {
    let world = World::new(plan);
    let plan = world.plan.clone();
    let mut sim = hosts(&world);
    let mut chaos = Chaos::new(&world);
    let mut steps = 0;
    let mut dumps = None;
    let mut observed = invariants::Observations::default();
    let mut browsers = plan.webtorrent.then(|| Browsers::new(&world));
    loop {
        let now = Uptime::ZERO + sim.elapsed();
        *world.time.lock() = now;
        if u32::is_multiple_of(steps, 50) {
            each_second(now);
        }
        chaos.step(&mut sim);
        if let Err(error) = sim.step() {
            world.violated("run", format!("a host failed: {error}"));
            break;
        }
        *world.time.lock() = Uptime::ZERO + sim.elapsed();
        steps += 1;
        if u32::is_multiple_of(steps, STEPS_PER_CHECK) {
            invariants::check_periodic(&world, &mut observed);
        }
        if dumps.is_none() && now >= plan.end {
            dumps = Some(request_dumps(&world));
        }
        browsers.take_if(Browsers::step);
        if browsers.is_some() {
            continue;
        }
        let final_reads_done = world.oracle.lock().final_reads_done == plan.regions;
        if now >= plan.end + Duration::from_secs(1) && final_reads_done || now >= plan.end + Duration::from_secs(60) {
            break;
        }
        if now >= plan.end + Duration::from_secs(2) && plan.profile == super::plan::Profile::Steady {
            break;
        }
    }
    let dumps: BTreeMap<usize, Dump> = dumps
        .into_iter()
        .flatten()
        .filter_map(|(node, dump)| {
            let taken = dump.lock().take();
            if taken.is_none() {
                world.violated("run", format!("n{node} is down or unresponsive at the end of the run"));
            }
            Some((node, taken?))
        })
        .collect();
    invariants::check_final(&world, &dumps, &observed);
    drop(sim);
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
