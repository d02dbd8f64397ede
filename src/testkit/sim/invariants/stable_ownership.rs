//! Stable ownership: ownership follows health, and nothing else does.
//!
//! - Before the first fault, nobody is suspected. No region ever has all its nodes demoted.
//! - If a single node or link is sick, no healthy node is demoted, and a clearly sick node in a region of three is.
//! - A partition changes its owner a bounded number of times, and has its first owner back at the end.
//! - Sickness changes no placement and causes no handoff.
//!
//! Changes of suspicions and demotions are added to the trace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_cluster::{NodeId, RoutingTable};
use tidings_tracker::partition::Routes;

use crate::sim::faults::Spell;
use crate::sim::plan::{Event, PROBATION, Plan, Profile, name};
use crate::sim::sickness::{Flow, Scope, Symptom};
use crate::sim::{Running, World};

pub const NAME: &str = "stable ownership";
/// Name under which demotions are counted among the checks.
pub const DEMOTIONS: &str = "demotions";
/// Name under which the demotions that had to occur are counted among the checks.
pub const DUE_DEMOTIONS: &str = "due demotions";

/// The views of all nodes so far.
#[derive(Default)]
pub struct OwnershipViews(BTreeMap<usize, View>);

/// What one node has thought of the others.
#[derive(Default)]
struct View {
    suspected: BTreeSet<NodeId>,
    /// The number of partitions for which each demoted node is demoted.
    demoted: BTreeMap<NodeId, usize>,
    ever_demoted: BTreeSet<NodeId>,
    /// By partition, since the first fault.
    owners: BTreeMap<u16, Succession>,
    /// At the first fault.
    data: Option<DataPlacement>,
}

/// The owners of a partition in one region.
struct Succession {
    first: NodeId,
    current: NodeId,
    changes: u32,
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
        view.check_demotions(world, *node, &routes.table);
        if has_faults && plan.profile == Profile::Sick {
            world.checked(NAME);
            view.check_data(world, *node, running);
            view.check_owners(world, *node, &routes.table);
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
                let has_burst = world.plan.bursts.iter().any(|burst| burst.at <= world.now());
                let may_be_saturated = has_burst && !table.is_in_own_region(other);
                if !has_faults && !may_be_saturated {
                    world.violated(NAME, format!("n{node} suspects {id} although nothing has failed"));
                }
            }
        }
    }

    fn check_demotions(&mut self, world: &World, node: usize, table: &RoutingTable) {
        let mut demoted = BTreeMap::new();
        for other in table.indexes().filter(|other| table.demotion(*other).is_some()) {
            let partitions = table.partitions().iter().filter(|partition| table.is_demoted(other, *partition));
            let id = &table.node(other).id;
            demoted.insert(id.clone(), partitions.count());
            if self.ever_demoted.insert(id.clone()) {
                world.checked(DEMOTIONS);
                if is_healthy(&world.plan, id) {
                    world.violated(NAME, format!("n{node} sees the healthy {id} demoted: {:?}", table.demotion(other)));
                }
            }
        }
        if demoted == self.demoted {
            return;
        }
        world.trace(format!("n{node} sees demoted, with numbers of partitions: {demoted:?}"));
        let regions: BTreeSet<_> = table.nodes().iter().map(|it| &it.region).collect();
        for region in regions {
            if table.nodes().iter().filter(|it| it.region == *region).all(|it| demoted.contains_key(&it.id)) {
                world.violated(NAME, format!("n{node} sees all nodes of {region} demoted"));
            }
        }
        self.demoted = demoted;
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

    fn check_owners(&mut self, world: &World, node: usize, table: &RoutingTable) {
        // A node that seems dead is failed over, which has nothing to do with its health.
        if table.nodes().len() < world.plan.nodes.len() || table.nodes().iter().any(|it| !it.alive) {
            return;
        }
        for partition in table.partitions().iter() {
            if table.in_region(partition).len() < table.assigned(partition).len() {
                continue;
            }
            let Some(owner) = table.in_region(partition).first().map(|owner| &table.node(*owner).id) else { continue };
            let unchanged = || Succession { first: owner.clone(), current: owner.clone(), changes: 0 };
            let succession = self.owners.entry(partition.0).or_insert_with(unchanged);
            if succession.current == *owner {
                continue;
            }
            succession.current = owner.clone();
            succession.changes += 1;
            if succession.changes > max_changes(&world.plan) {
                let changes = succession.changes;
                world.violated(NAME, format!("n{node} has seen {changes} new owners of partition {}", partition.0));
            }
        }
    }
}

fn crashes(plan: &Plan) -> u32 {
    plan.events.iter().filter(|(_, event)| matches!(event, Event::Crash { .. })).count() as u32
}

/// Whether a node must never be demoted.
fn is_healthy(plan: &Plan, id: &NodeId) -> bool {
    match plan.sole_patient() {
        Some(Scope::Node(patient)) => id.as_str() != name(patient),
        Some(Scope::Link(..)) => true,
        Some(Scope::Region(_)) | None => false,
    }
}

/// Returns how often a partition may change its owner.
///
/// A demotion takes it away and gives it back, and the next one must wait for the probation. A crash removes a witness
/// for a while. With several sick nodes, the quorum can also be lost once as suspicions spread or fade.
fn max_changes(plan: &Plan) -> u32 {
    let spells: u32 = plan.sicknesses().map(|(_, time)| 1 + (time.as_secs() / PROBATION.as_secs()) as u32).sum();
    let demotions = match plan.sole_patient() {
        Some(Scope::Node(_) | Scope::Link(..)) => spells,
        Some(Scope::Region(_)) | None => 2 * spells + crashes(plan),
    };
    2 * demotions
}

/// Whether a spell is long, and makes replies late for most of the time even by the coarse clock of the simulation.
fn is_clear(spell: &Spell) -> bool {
    let directions = if spell.sickness.flow == Flow::Both { 2 } else { 1 };
    let is_severe = match spell.sickness.symptom {
        Symptom::Slow(delay) => delay * directions >= Duration::from_millis(200),
        Symptom::Stalling { stall, .. } => stall >= Duration::from_secs(1),
        Symptom::Lossy(loss) => loss * f64::from(directions) >= 0.4,
    };
    is_severe && spell.until >= spell.from + spell.sickness.symptom.demotion_period()
}

pub fn check_final(world: &World, observed: &OwnershipViews) {
    let plan = &world.plan;
    if plan.profile != Profile::Sick {
        return;
    }
    for (node, view) in &observed.0 {
        if !view.demoted.is_empty() || !view.suspected.is_empty() {
            world.violated(
                NAME,
                format!("n{node} ends with {:?} demoted, {:?} suspected", view.demoted, view.suspected),
            );
        }
        for (partition, Succession { first, current, .. }) in &view.owners {
            if first != current {
                world.violated(NAME, format!("n{node} ends with {current} as owner of {partition}, not {first}"));
            }
        }
    }
    if let Some(Scope::Node(patient)) = plan.sole_patient()
        && plan.region_size(plan.nodes[patient].region) >= 3
        && world.faults.lock().spells.iter().any(is_clear)
    {
        for (node, view) in observed.0.iter().filter(|(node, _)| **node != patient) {
            world.checked(DUE_DEMOTIONS);
            if view.ever_demoted.iter().all(|id| id.as_str() != name(patient)) {
                world.violated(NAME, format!("n{node} has never seen the sick n{patient} demoted"));
            }
        }
    }
}
