//! Tail latency: while one node, link or region is sick, a request at a healthy node takes at most one hedge delay and
//! the time of another holder, whatever the delay of the sickness. Checked from five seconds after it begins.

use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::sim::World;
use crate::sim::node::{DISTANT_ROUND_TRIP, hedge_delay};
use crate::sim::plan::{Plan, name};
use crate::sim::run::STEP;
use crate::sim::sickness::Scope;

pub const NAME: &str = "tail latency";
const DETECTION_PERIOD: Duration = Duration::from_secs(5);

/// Checks a response that a node is sending now.
pub fn check_response(world: &World, node: usize, start_time: Uptime) {
    let plan = &world.plan;
    if plan.sole_patient().is_none_or(|patient| patient == Scope::Node(node)) {
        return;
    }
    let region_size = plan.region_size(plan.nodes[node].region);
    let began = world.faults.lock().spells.last().map(|spell| spell.from);
    if began.is_none_or(|began| start_time < began + DETECTION_PERIOD) {
        return;
    }
    world.checked(NAME);
    let took = world.now().duration_since(start_time);
    let allowed = max_latency(plan, region_size);
    if took > allowed {
        world.violated(NAME, format!("{} took {took:?} to respond, not {allowed:?}", name(node)));
    }
}

fn max_latency(plan: &Plan, region_size: usize) -> Duration {
    // A sole neighbour sets the usual round trip itself, up to a limit.
    let usual = if region_size == 2 { DISTANT_ROUND_TRIP } else { plan.local_round_trip() };
    let overdue = hedge_delay(plan) + 2 * usual;
    overdue + plan.local_round_trip() + STEP
}
