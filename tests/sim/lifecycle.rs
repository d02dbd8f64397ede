//! A private and a public tracker under faults and operations. `SIM_SEEDS` sets the number of seeds, and `SIM_SEED` runs one and
//! prints its log.
//!
//! Planted bugs are process-global, so each test needs its own process, as under cargo-nextest.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use tidings_common::faults::{self, Fault};
use tidings_testkit::binary::env_number;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::sim::invariants::availability;
use tidings_testkit::sim::lifecycle::{
    CLUSTERS_APART, CONVERGED, COUNTED_ONCE, CRASH_IS_NO_DAMAGE, GREEN_IS_RIGHT, Operation, RESTORED_WHOLE, Report,
    SCRUBBED, STAYS_REVOKED, has_failing_disks, public, run,
};

/// Runs the seeds below `end` on all cores.
fn sweep<T: Send>(end: u64, run: fn(u64) -> T) -> Vec<(u64, T)> {
    let next = AtomicU64::new(0);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Relaxed)).take_while(|seed| *seed < end);
        seeds.map(|seed| (seed, run(seed))).collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..thread::available_parallelism().unwrap().get()).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
#[ignore = "slow"]
fn operations_seed_sweep() {
    if let Ok(seed) = std::env::var("SIM_SEED") {
        let report = run(seed.parse().unwrap());
        println!("{}", report.log.join("\n"));
        return assert_eq!(report.violations, []);
    }
    let reports = sweep(env_number("SIM_SEEDS", choose(20, 1000)), run);
    let mut figures = Figures::default();
    let mut violations = 0;
    for (seed, report) in &reports {
        for violation in &report.violations {
            println!("seed {seed}: {}: {}", violation.invariant, violation.message);
            violations += 1;
        }
    }
    figures.note("seeds", reports.len());
    figures.zero("violations", violations);
    let sum = |count: fn(&Report) -> u64| reports.iter().map(|(_, report)| count(report)).sum::<u64>();
    let drawn: BTreeSet<_> = reports.iter().flat_map(|(_, report)| report.operations.keys()).collect();
    figures.check("kinds of operations", drawn.len(), Operation::ALL.len(), drawn.len() == Operation::ALL.len());
    figures.note("operations", sum(|it| it.operations.values().sum()));
    figures.note("accounts that may have lost a last copy", sum(|it| it.lossy_accounts as u64));
    for (name, count) in [
        ("accounts with exact totals", sum(|it| it.exact_accounts as u64)),
        ("withdrawals", sum(|it| it.withdrawals as u64)),
        ("checks of green nodes", sum(|it| it.green_checks)),
        ("completed handovers", sum(|it| it.handovers)),
        ("torn writes", sum(|it| it.torn_writes)),
        ("repaired disks", sum(|it| it.repairs)),
    ] {
        figures.check(name, count, "> 0", count > 0);
    }
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn operations_in_public_mode_lose_no_list_entry_and_no_client() {
    if let Ok(seed) = std::env::var("SIM_SEED") {
        return assert_eq!(public::run(seed.parse().unwrap()), Ok(()));
    }
    let mut results = sweep(env_number("SIM_SEEDS", choose(20, 1000)), public::run);
    results.retain(|(_, result)| result.is_err());
    assert_eq!(results, []);
}

#[test]
#[ignore = "needs fault-injection"]
fn lost_lists_and_wrong_decisions_without_them_are_detected() {
    for (bug, invariant) in [
        (&faults::LEAVE_AT_ONCE, public::LISTS_SURVIVE),
        (&faults::TRUST_EMPTY_DISK, GREEN_IS_RIGHT),
        (&faults::WAIT_FOR_LISTS, availability::NAME),
    ] {
        bug.set(true);
        let is_detected = (0..100).any(|seed| public::run(seed).is_err_and(|it| it.invariant == invariant));
        bug.set(false);
        assert!(is_detected, "no seed has violated \"{invariant}\"");
    }
}

#[track_caller]
fn assert_detected(bug: &Fault, invariant: &str) {
    bug.set(true);
    let is_detected = (0..100).any(|seed| run(seed).violations.iter().any(|it| it.invariant == invariant));
    bug.set(false);
    assert!(is_detected, "no seed has violated \"{invariant}\"");
}

#[test]
#[ignore = "needs fault-injection"]
fn double_count_is_detected() {
    assert_detected(&faults::DOUBLE_COUNT, COUNTED_ONCE);
}

#[test]
#[ignore = "needs fault-injection"]
fn replaced_accounts_are_detected() {
    assert_detected(&faults::REPLACE_ACCOUNTS, COUNTED_ONCE);
}

#[test]
#[ignore = "needs fault-injection"]
fn leaving_with_the_last_copy_is_detected() {
    assert_detected(&faults::LEAVE_AT_ONCE, COUNTED_ONCE);
}

#[test]
#[ignore = "needs fault-injection"]
fn missing_repair_is_detected() {
    assert_detected(&faults::SKIP_ACCOUNT_REPAIR, CONVERGED);
}

#[test]
#[ignore = "needs fault-injection"]
fn undone_revocation_is_detected() {
    assert_detected(&faults::LAST_WRITE_WINS, STAYS_REVOKED);
}

#[test]
#[ignore = "needs fault-injection"]
fn withdrawal_by_the_clock_is_detected() {
    assert_detected(&faults::WITHDRAW_BY_CLOCK, STAYS_REVOKED);
}

#[test]
#[ignore = "needs fault-injection"]
fn skipped_repetition_of_a_withdrawal_is_detected() {
    assert_detected(&faults::SKIP_REPEATED_WITHDRAWALS, STAYS_REVOKED);
}

#[test]
#[ignore = "needs fault-injection"]
fn green_empty_node_is_detected() {
    assert_detected(&faults::TRUST_EMPTY_DISK, GREEN_IS_RIGHT);
}

#[test]
#[ignore = "needs fault-injection"]
fn foreign_node_is_detected() {
    assert_detected(&faults::IGNORE_IDENTITY, CLUSTERS_APART);
}

#[test]
#[ignore = "needs fault-injection"]
fn start_after_an_unfinished_restore_is_detected() {
    assert_detected(&faults::FORGET_RESTORE, RESTORED_WHOLE);
}

#[test]
#[ignore = "needs fault-injection"]
fn unverified_read_is_detected() {
    faults::TRUST_DISK.set(true);
    // Some flipped bits make a record unreadable, which ends the run without a wrong answer.
    let reports = (0..600).filter(|seed| has_failing_disks(*seed)).filter_map(|seed| catch_unwind(|| run(seed)).ok());
    let is_detected = reports.flat_map(|report| report.violations).any(|it| it.invariant == GREEN_IS_RIGHT);
    faults::TRUST_DISK.set(false);
    assert!(is_detected, "no seed has violated \"{GREEN_IS_RIGHT}\"");
}

#[test]
#[ignore = "needs fault-injection"]
fn missing_scrub_is_detected() {
    assert_detected(&faults::SKIP_SCRUB, SCRUBBED);
}

#[test]
#[ignore = "needs fault-injection"]
fn missing_sync_is_detected() {
    assert_detected(&faults::SKIP_SYNC, CRASH_IS_NO_DAMAGE);
}

#[test]
#[ignore = "needs fault-injection"]
fn order_by_the_wall_clock_is_detected() {
    assert_detected(&faults::ORDER_BY_WALL_CLOCK, COUNTED_ONCE);
}

#[test]
#[ignore = "needs fault-injection"]
fn archiving_past_an_absent_node_is_detected() {
    assert_detected(&faults::IGNORE_ABSENT_NODES, COUNTED_ONCE);
}
