//! Stable ownership: a sick node is avoided, and nothing else changes.
//!
//! - Before the first fault, nobody is suspected, and at the end nobody is any more.
//! - A clearly sick node in a region of three is suspected by its neighbours.
//! - Sickness changes no partition's primary and no placement, and causes no handoff.
//!
//! Changes of suspicions are added to the trace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_cluster::{NodeId, RoutingTable};
use tidings_tracker::router::Routes;

use crate::sim::faults::Spell;
use crate::sim::plan::{Event, Plan, Profile, name};
use crate::sim::sickness::{Flow, Scope, Symptom};
use crate::sim::{Running, World};

pub const NAME: &str = "stable ownership";
/// Name under which suspicions are counted among the checks.
pub const SUSPICIONS: &str = "suspicions";
/// Name under which the suspicions that had to occur are counted among the checks.
pub const DUE_SUSPICIONS: &str = "due suspicions";

/// The views of all nodes so far.
#[derive(Default)]
pub struct OwnershipViews(BTreeMap<usize, View>);

/// What one node has thought of the others.
#[derive(Default)]
struct View {
    suspected: BTreeSet<NodeId>,
    ever_suspected: BTreeSet<NodeId>,
    /// By partition, since the first fault.
    primaries: BTreeMap<u16, NodeId>,
    /// At the first fault.
    data: Option<DataPlacement>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct DataPlacement {
    fingerprint: u64,
    pulls: u64,
}

pub fn check(world: &World, observed: &mut OwnershipViews) {
    let plan = &world.plan;
    let has_faults = plan.events.first().is_some_and(|(at, _)| *at <= world.now());
    for (node, state) in world.nodes.lock().iter() {
        let Some(running) = &state.running else { continue };
        let routes = running.routes.load();
        let view = observed.0.entry(*node).or_default();
        view.check_suspicions(world, *node, &routes, has_faults);
        if has_faults && plan.profile == Profile::Sick {
            world.checked(NAME);
            view.check_data(world, *node, running);
            view.check_primaries(world, *node, &routes.table);
        }
    }
}

impl View {
    fn check_suspicions(&mut self, world: &World, node: usize, routes: &Routes, has_faults: bool) {
        let table = &routes.table;
        for other in table.indexes() {
            let id = &table.node(other).id;
            if !routes.remote(other).is_some_and(|remote| remote.link.is_suspected()) {
                if self.suspected.remove(id) {
                    world.trace(format!("n{node} no longer suspects {id}"));
                }
            } else if self.suspected.insert(id.clone()) {
                world.trace(format!("n{node} suspects {id}"));
                world.checked(SUSPICIONS);
                self.ever_suspected.insert(id.clone());
                let has_burst = world.plan.bursts.iter().any(|burst| burst.at <= world.now());
                let may_be_saturated = has_burst && !table.is_in_own_region(other);
                if !has_faults && !may_be_saturated {
                    world.violated(NAME, format!("n{node} suspects {id} although nothing has failed"));
                }
            }
        }
    }

    fn check_data(&mut self, world: &World, node: usize, running: &Running) {
        if crashes(&world.plan) > 0 {
            return;
        }
        let fingerprint = running.routes.load().table.fingerprint();
        let now = DataPlacement { fingerprint, pulls: running.status.pulls.load(Relaxed) };
        if let Some(before) = self.data.replace(now)
            && before != now
        {
            world.violated(NAME, format!("n{node} moves data: {before:?} became {now:?}"));
        }
    }

    fn check_primaries(&mut self, world: &World, node: usize, table: &RoutingTable) {
        // A node that seems dead is failed over, which has nothing to do with its health.
        if table.nodes().len() < world.plan.nodes.len() || table.nodes().iter().any(|it| !it.alive) {
            return;
        }
        for partition in table.partitions().iter() {
            if table.in_region(partition).len() < table.assigned(partition).len() {
                continue;
            }
            let Some(primary) = table.in_region(partition).first().map(|primary| &table.node(*primary).id) else {
                continue;
            };
            if let Some(before) = self.primaries.insert(partition.0, primary.clone())
                && before != *primary
            {
                world.violated(NAME, format!("n{node} sees partition {} move from {before} to {primary}", partition.0));
            }
        }
    }
}

fn crashes(plan: &Plan) -> u32 {
    plan.events.iter().filter(|(_, event)| matches!(event, Event::Crash { .. })).count() as u32
}

/// Whether a spell is long, and makes replies late for most of the time even by the coarse clock of the simulation.
fn is_clear(spell: &Spell) -> bool {
    let directions = if spell.sickness.flow == Flow::Both { 2 } else { 1 };
    let is_severe = match spell.sickness.symptom {
        Symptom::Slow(delay) => delay * directions >= Duration::from_millis(200),
        Symptom::Stalling { stall, .. } => stall >= Duration::from_secs(1),
        Symptom::Lossy(loss) => loss * f64::from(directions) >= 0.4,
    };
    is_severe && spell.until >= spell.from + spell.sickness.symptom.detection_period()
}

pub fn check_final(world: &World, observed: &OwnershipViews) {
    let plan = &world.plan;
    if plan.profile != Profile::Sick {
        return;
    }
    for (node, view) in &observed.0 {
        if !view.suspected.is_empty() {
            world.violated(NAME, format!("n{node} ends with {:?} suspected", view.suspected));
        }
    }
    if let Some(Scope::Node(patient)) = plan.sole_patient()
        && plan.region_size(plan.nodes[patient].region) >= 3
        && world.faults.lock().spells.iter().any(is_clear)
    {
        let is_neighbour = |node: usize| node != patient && plan.nodes[node].region == plan.nodes[patient].region;
        for (node, view) in observed.0.iter().filter(|(node, _)| is_neighbour(**node)) {
            world.checked(DUE_SUSPICIONS);
            if view.ever_suspected.iter().all(|id| id.as_str() != name(patient)) {
                world.violated(NAME, format!("n{node} has never suspected the sick n{patient}"));
            }
        }
    }
}
