//! Accounting under crashes, stalls, cuts, joins, clock skew and lossy paths. `SIM_SEEDS` sets the seeds per profile.
//!
//! Faults are process-global, so each test needs its own process, as under cargo-nextest.

use tidings_common::faults;
use tidings_testkit::binary::env_number;
use tidings_testkit::figures::choose;
use tidings_testkit::sim::accounting::NAME;
use tidings_testkit::sim::plan::{Plan, Profile, Tracker};
use tidings_testkit::sim::run::{RunReport, run};

fn simulate(seed: u64, profile: Profile) -> RunReport {
    run(Plan { tracker: Tracker::Private, ..Plan::of(seed, profile) }, |_| {})
}

#[test]
#[ignore = "slow"]
fn totals_are_exact_on_every_node() {
    let mut failed = Vec::new();
    let mut settled = 0;
    for seed in 0..env_number("SIM_SEEDS", choose(2, 40)) {
        for profile in [Profile::Nodes, Profile::Network, Profile::Storm, Profile::Regions, Profile::Wan] {
            let report = simulate(seed, profile);
            assert!(report.checks.contains_key(NAME));
            settled += report.checks.get("settlement").unwrap_or(&0);
            failed.extend(report.violations.first().map(|violation| format!("{profile:?} {seed}: {violation:?}")));
        }
    }
    assert!(failed.is_empty() && settled > 0, "{settled} nodes have settled\n{}", failed.join("\n"));
}

#[test]
#[ignore = "needs fault-injection"]
fn double_count_is_detected() {
    faults::DOUBLE_COUNT.set(true);
    let report = simulate(0, Profile::Nodes);
    faults::DOUBLE_COUNT.set(false);
    assert!(report.violations.iter().any(|violation| violation.invariant == NAME), "{:?}", report.violations);
}
