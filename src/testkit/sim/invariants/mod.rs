//! Safety and liveness invariants of the simulated cluster.

pub mod availability;
pub mod bounded_queues;
pub mod convergence;
pub mod durability;
pub mod exact_digests;
pub mod expiry;
pub mod fencing;
pub mod last_write_wins;
pub mod no_resurrection;
pub mod no_spurious_repair;
pub mod single_hop;
pub mod stable_links;

use std::collections::BTreeMap;

use super::World;
use super::dump::Dump;
use super::plan::Profile;

/// The names of all invariants.
pub const ALL: [&str; 12] = [
    availability::NAME,
    bounded_queues::NAME,
    convergence::NAME,
    durability::NAME,
    exact_digests::NAME,
    expiry::NAME,
    fencing::NAME,
    last_write_wins::NAME,
    no_resurrection::NAME,
    no_spurious_repair::NAME,
    single_hop::NAME,
    stable_links::NAME,
];

/// Runs the periodic checks, ten times per simulated second.
pub fn check_periodic(world: &World, links: &mut stable_links::History) {
    stable_links::check(world, links);
    bounded_queues::check(world);
    no_spurious_repair::check(world);
}

/// Checks the final state, long after the last fault.
pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    durability::check_final(world, dumps);
    convergence::check_final(world, dumps);
    no_resurrection::check_final(world, dumps);
    availability::check_final(world);
    bounded_queues::check_final(world, dumps);
    last_write_wins::check_final(world, dumps);
    exact_digests::check_final(world);
    if world.plan.accounting {
        super::accounting::check_final(world, dumps.keys().copied());
    }
    check_coverage(world);
}

/// Fails a run in which a core invariant was never evaluated. The remaining invariants depend on specific faults or
/// topologies, so their coverage is asserted over a whole seed sweep.
fn check_coverage(world: &World) {
    let checks = world.checks();
    let by_profile = match world.plan.profile {
        Profile::Steady => no_spurious_repair::NAME,
        Profile::Wan => stable_links::NAME,
        _ => expiry::NAME,
    };
    for name in [availability::NAME, bounded_queues::NAME, convergence::NAME, durability::NAME, by_profile] {
        if !checks.contains_key(name) {
            world.violated("coverage", format!("{name} was never checked"));
        }
    }
}
