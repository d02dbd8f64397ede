//! Verifies that the simulation detects injected bugs: each bug must violate the expected invariant for at least one
//! seed, and the same seeds must pass without it.
//!
//! Faults are process-global, so each test needs its own process, as under cargo-nextest.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_common::faults::{self, Fault};
use tidings_testkit::sim::invariants::{
    convergence, durability, exact_counts, exact_digests, fencing, last_write_wins, no_resurrection,
    no_spurious_repair, reachable_peers, stable_links, survival,
};
use tidings_testkit::sim::plan::{Event, Plan, Profile};
use tidings_testkit::sim::run::run;
use tidings_testkit::sim::sickness::{Flow, Scope, Sickness, Symptom};

/// Returns the number of seeds that violate each invariant.
fn violations(fault: &Fault, on: bool, plans: &[Plan]) -> BTreeMap<&'static str, usize> {
    let mut violations = BTreeMap::new();
    for plan in plans {
        fault.set(on);
        // One-shot faults disable themselves, so re-enable them every second.
        let report = run(plan.clone(), |_| fault.set(on));
        fault.set(false);
        let mut names: Vec<_> = report.violations.iter().map(|violation| violation.invariant).collect();
        names.sort_unstable();
        names.dedup();
        for name in names {
            *violations.entry(name).or_default() += 1;
        }
    }
    violations
}

fn assert_detected(fault: &Fault, invariant: &str, profile: Profile, seeds: &[u64]) {
    let plans: Vec<_> = seeds.iter().map(|seed| Plan::of(*seed, profile)).collect();
    assert_detected_in(fault, invariant, &plans);
}

fn assert_detected_in(fault: &Fault, invariant: &str, plans: &[Plan]) {
    let with = violations(fault, true, plans);
    println!("violations with the bug: {with:?} of {} seeds", plans.len());
    let without = violations(fault, false, plans);
    assert!(with.contains_key(invariant), "{invariant} did not detect the bug: {with:?}");
    assert!(without.is_empty(), "violations without the bug: {without:?}");
}

#[test]
#[ignore = "needs fault-injection"]
fn lost_chunk_violates_durability() {
    assert_detected(&faults::LOSE_CHUNK, durability::NAME, Profile::Nodes, &[0, 1, 2, 3]);
}

#[test]
#[ignore = "needs fault-injection"]
fn exit_without_confirmation_violates_survival() {
    assert_detected(&faults::LEAVE_AT_ONCE, survival::NAME, Profile::Restarts, &[1, 2, 3, 5]);
}

#[test]
#[ignore = "needs fault-injection"]
fn dropped_tombstones_violate_convergence() {
    assert_detected(&faults::DROP_TOMBSTONES_EARLY, convergence::NAME, Profile::Nodes, &[0, 1]);
}

#[test]
#[ignore = "needs fault-injection"]
fn missing_incarnation_check_violates_fencing() {
    assert_detected(&faults::NO_FENCING, fencing::NAME, Profile::Nodes, &[0, 1, 2, 3]);
}

#[test]
#[ignore = "needs fault-injection"]
fn unreported_overflow_violates_convergence() {
    assert_detected(&faults::OVERFLOW_UNNOTICED, convergence::NAME, Profile::Overflow, &[0, 1, 2]);
}

#[test]
#[ignore = "needs fault-injection"]
fn digest_without_lag_causes_spurious_repair() {
    assert_detected(&faults::DIGEST_UNSTABLE, no_spurious_repair::NAME, Profile::Steady, &[0, 1]);
}

#[test]
#[ignore = "needs fault-injection"]
fn lost_large_batches_violate_convergence() {
    assert_detected(&faults::LOSE_LARGE_BATCHES, convergence::NAME, Profile::Bursts, &[0, 1]);
}

#[test]
#[ignore = "needs fault-injection"]
fn admitting_skewed_clock_violates_convergence() {
    assert_detected(&faults::ADMIT_WRONG_CLOCKS, convergence::NAME, Profile::Regions, &[0, 1]);
}

#[test]
#[ignore = "needs fault-injection"]
fn late_announces_violate_last_write_wins() {
    assert_detected(&faults::APPLY_LATE, last_write_wins::NAME, Profile::Network, &[11, 142]);
}

#[test]
#[ignore = "needs fault-injection"]
fn counting_hedges_twice_violates_exact_counts() {
    assert_detected(&faults::COUNT_HEDGES_TWICE, exact_counts::NAME, Profile::Sick, &seeds_with_slow_node());
}

#[test]
#[ignore = "needs fault-injection"]
fn restamped_duplicates_resurrect_peers() {
    assert_detected(&faults::RESTAMP_DUPLICATES, no_resurrection::NAME, Profile::Sick, &seeds_with_slow_node());
}

/// Returns seeds of the sweep in which duplicates reach a node later than the next announce reaches another holder.
fn seeds_with_slow_node() -> Vec<u64> {
    let is_late = |sickness: Sickness| {
        sickness.flow == Flow::Both && matches!(sickness.symptom, Symptom::Slow(delay) if delay.as_millis() >= 240)
    };
    let suits = |plan: &Plan| {
        matches!(plan.sole_patient(), Some(Scope::Node(_))) && plan.sicknesses().all(|(sickness, _)| is_late(sickness))
    };
    (0..10_000).map(Plan::new).filter(suits).map(|plan| plan.seed).take(3).collect()
}

#[test]
#[ignore = "needs fault-injection"]
fn fixed_timeouts_violate_stable_links() {
    // It has a round trip of 400 ms and 1 % loss. Only one in five such seeds has a long enough silence.
    assert_detected(&faults::FIXED_TIMEOUTS, stable_links::NAME, Profile::Wan, &[0]);
}

#[test]
#[ignore = "needs fault-injection"]
fn endless_leases_violate_reachable_peers() {
    let plan = webtorrent_plan(&[Event::Crash { node: 0, down: Duration::from_secs(10), silent: false }]);
    assert_detected_in(&faults::ENDLESS_LEASES, reachable_peers::NAME, &[plan]);
}

#[test]
#[ignore = "needs fault-injection"]
fn kept_broken_leases_violate_reachable_peers() {
    let plan = webtorrent_plan(&[0, 1, 2].map(|node| Event::FailOwner { node, owner: 0 }));
    assert_detected_in(&faults::KEEP_BROKEN_LEASES, reachable_peers::NAME, &[plan]);
}

/// Returns a plan with only these faults. They come late, because new leases would repair their damage.
fn webtorrent_plan(faults: &[Event]) -> Plan {
    let plan = Plan::of(0, Profile::Nodes);
    let at = plan.faults_end.saturating_sub(Duration::from_secs(10));
    Plan { webtorrent: true, events: faults.iter().map(|event| (at, *event)).collect(), ..plan }
}

/// Exactly one rebuild shows that the corruption was found, and that later comparisons no longer find it.
#[test]
#[ignore = "needs fault-injection"]
fn corrupt_digest_is_detected_and_rebuilt() {
    for seed in 0..3 {
        let plan = Plan { events: Vec::new(), ..Plan::of(seed, Profile::Nodes) };
        let report = run(plan, |now| {
            if now.as_secs() == 80 {
                faults::CORRUPT_DIGEST.set(true);
            }
        });
        let violated: Vec<_> = report.violations.iter().map(|violation| violation.invariant).collect();
        assert_eq!(violated, [exact_digests::NAME], "seed {seed}: {:#?}", report.violations);
    }
}
