//! Safety and liveness invariants of the simulated cluster.

pub mod availability;
pub mod bounded_queues;
pub mod convergence;
pub mod durability;
pub mod exact_counts;
pub mod exact_digests;
pub mod expiry;
pub mod fencing;
pub mod last_write_wins;
pub mod no_resurrection;
pub mod no_spurious_repair;
pub mod one_event;
pub mod reachable_peers;
pub mod signal_delivery;
pub mod single_hop;
pub mod stable_links;
pub mod stable_ownership;
pub mod survival;
pub mod tail_latency;

use std::collections::BTreeMap;

use tidings_common::clock::Uptime;

use super::World;
use super::dump::Dump;
use super::plan::{Profile, Tracker};

/// The names of all invariants.
pub const ALL: [&str; 19] = [
    availability::NAME,
    bounded_queues::NAME,
    convergence::NAME,
    durability::NAME,
    exact_counts::NAME,
    exact_digests::NAME,
    expiry::NAME,
    fencing::NAME,
    last_write_wins::NAME,
    no_resurrection::NAME,
    no_spurious_repair::NAME,
    one_event::NAME,
    reachable_peers::NAME,
    signal_delivery::NAME,
    single_hop::NAME,
    stable_links::NAME,
    stable_ownership::NAME,
    survival::NAME,
    tail_latency::NAME,
];

/// What must occur in a sweep, lest the invariants hold only because it never did. Counted among the checks.
pub const OCCURRENCES: [&str; 3] = [super::node::HEDGES, stable_ownership::SUSPICIONS, exact_counts::FINAL_COUNTS];

/// What the periodic checks have seen.
#[derive(Default)]
pub struct Observations {
    links: stable_links::LinkCounters,
    ownership: stable_ownership::OwnershipViews,
}

/// Runs the periodic checks, ten times per simulated second.
pub fn check_periodic(world: &World, observed: &mut Observations) {
    // Such a run has no peers, or faults that no plan records.
    if world.plan.faults_end == Uptime::MAX {
        return;
    }
    availability::check_startups(world);
    stable_links::check(world, &mut observed.links);
    stable_ownership::check(world, &mut observed.ownership);
    bounded_queues::check(world);
    no_spurious_repair::check(world);
}

/// Checks the final state, long after the last fault. Returns the counts for which the run must go on.
pub fn check_final(
    world: &World,
    dumps: &BTreeMap<usize, Dump>,
    observed: &Observations,
) -> Vec<convergence::LaggingCount> {
    survival::check_final(world, dumps);
    let lagging = convergence::check_final(world, dumps);
    no_resurrection::check_final(world, dumps);
    availability::check_final(world);
    bounded_queues::check_final(world, dumps);
    last_write_wins::check_final(world, dumps);
    exact_digests::check_final(world);
    exact_counts::check_final(world, dumps);
    one_event::check_final(world);
    stable_ownership::check_final(world, &observed.ownership);
    if world.plan.tracker == Tracker::Private {
        super::accounting::check_final(world, dumps.keys().copied());
    }
    check_coverage(world);
    lagging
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
    let mut names = vec![availability::NAME, bounded_queues::NAME, by_profile];
    // Such a run may end with one node, which has lost everything.
    if !world.plan.profile.may_stop_all() {
        names.extend([convergence::NAME, survival::NAME]);
    }
    if !world.plan.profile.may_stop_all() && world.plan.profile != Profile::Steady {
        names.push(durability::NAME);
    }
    if world.plan.webtorrent {
        names.extend([reachable_peers::NAME, signal_delivery::NAME]);
    }
    for name in names {
        if !checks.contains_key(name) {
            world.violated("coverage", format!("{name} was never checked"));
        }
    }
}
