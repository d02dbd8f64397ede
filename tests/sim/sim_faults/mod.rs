//! The simulation finds planted mistakes: with each mistake of `tidings_common::faults` the invariant that guards against it is
//! violated by some of a few fixed seeds, and without the mistake all of them pass. The switches apply to the whole process,
//! so these tests have one of their own, and take turns.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidings_common::faults::{self, Fault};
use tidings_testkit::sim::invariants::{i1_kept, i2_equal, i8_fencing, i9_economy, i10_last_word};
use tidings_testkit::sim::plan::{Plan, Profile};
use tidings_testkit::sim::run::run;

static TURN: Mutex<()> = Mutex::new(());

/// For each invariant, how many of the seeds violate it.
fn violations(fault: &Fault, on: bool, profile: Profile, seeds: &[u64]) -> BTreeMap<&'static str, usize> {
    let mut violations = BTreeMap::new();
    for seed in seeds {
        fault.set(on);
        // Some faults turn themselves off after they have happened once, so this turns them on again every second.
        let outcome = run(Plan::of(*seed, profile), |_| fault.set(on));
        fault.set(false);
        let mut names: Vec<_> = outcome.violations.iter().map(|violation| violation.invariant).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().for_each(|name| *violations.entry(name).or_default() += 1);
    }
    violations
}

fn finds(fault: &Fault, invariant: &str, profile: Profile, seeds: &[u64]) {
    let _turn = TURN.lock();
    let with = violations(fault, true, profile, seeds);
    println!("with the mistake: {with:?} of {}", seeds.len());
    let without = violations(fault, false, profile, seeds);
    assert!(with.contains_key(invariant), "the mistake is not found by {invariant}: {with:?}");
    assert!(without.is_empty(), "without the mistake: {without:?}");
}

#[test]
fn a_lost_chunk_loses_peers() {
    finds(&faults::LOSE_CHUNK, i1_kept::NAME, Profile::Nodes, &[0, 1, 2, 3]);
}

#[test]
fn tombstones_dropped_early_leave_copies_different() {
    finds(&faults::DROP_TOMBSTONES_EARLY, i2_equal::NAME, Profile::Nodes, &[0, 1]);
}

#[test]
fn without_fencing_requests_for_another_incarnation_are_answered() {
    finds(&faults::NO_FENCING, i8_fencing::NAME, Profile::Nodes, &[0, 1, 2, 3]);
}

#[test]
fn an_unnoticed_overflow_leaves_copies_different() {
    finds(&faults::OVERFLOW_UNNOTICED, i2_equal::NAME, Profile::Trickle, &[0, 1, 2]);
}

#[test]
fn digests_up_to_the_present_make_equal_copies_differ() {
    finds(&faults::DIGEST_UNSTABLE, i9_economy::NAME, Profile::Steady, &[0, 1, 2, 3]);
}

#[test]
fn large_batches_that_are_lost_leave_copies_different() {
    finds(&faults::LOSE_LARGE_BATCHES, i2_equal::NAME, Profile::Bursts, &[0, 1]);
}

#[test]
fn a_node_with_a_wrong_clock_leaves_copies_different() {
    finds(&faults::ADMIT_WRONG_CLOCKS, i2_equal::NAME, Profile::Regions, &[0, 1]);
}

#[test]
fn announces_that_waited_for_a_paused_node_override_later_ones() {
    finds(&faults::APPLY_LATE, i10_last_word::NAME, Profile::Network, &[11, 142]);
}
