//! Whole clusters of three to nine nodes in one process, on virtual time. A seed chooses what goes wrong: crashes,
//! stalls, cuts, splits, slow links, loss, clocks that jump, joins and leaves, under the load of clients. The invariants are
//! in `src/testkit/sim/invariants`, one file each.
//!
//! ```console
//! $ cargo test --test sim                                    # the seeds of seeds.txt and a hundred others
//! $ SIM_SEEDS=2000 cargo test --test sim seeds               # this many seeds
//! $ SIM_FIRST=500 cargo test --test sim seeds                # starting with this one
//! $ SIM_SEED=17 cargo test --test sim seeds -- --nocapture   # one seed, with its trace
//! ```
//!
//! With `SIM_SEED`, the logs of all nodes are printed as well; select them with `RUST_LOG=turmoil=info,tidings=debug`.
//!
//! A run has a phase with faults, in which the invariants are checked all the time, and one without, at the end of which
//! all copies have to be equal.
//!
//! **What a seed decides.** A run is the same each time: one thread, virtual time, all randomness from the seed. chitchat
//! draws its own from the system, so most runs use the gossip of `sim/gossip.rs` in its place (the library's membership
//! view and everything above it are real), and a few use chitchat, with a different trace each time. Links, manager, owners
//! and router are always the real ones, over turmoil's TCP.
//!
//! **What is left out.** Threads, files, TLS and the frontends have tests of their own. turmoil's TCP does not resend what
//! a cut has lost, so a connection that was cut stays broken until the link notices. A stalled node is one whose messages
//! are delayed both ways; its timers still run.
//!
//! **Clocks.** Clocks that differ by up to a minute do no harm; the profile `Regions` has some, and a node whose clock is
//! further off and which must not join. There are no promises for a node whose clock jumps by more than a minute
//! (`MAX_SKEW`): the profile `Clocks`, with jumps of up to five minutes, requires answers all the time, and equal copies
//! some time after the clocks were corrected, but not I1 and I4. Since a logical clock never goes back, one that was five
//! minutes ahead is rejected for four more minutes, and copies differ for as long.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{self, available_parallelism};
use std::time::Duration;

use tidings_cluster::link::VERSIONS;
use tidings_testkit::sim::plan::{CALM, Event, NodeSpec, Plan, Profile};
use tidings_testkit::sim::run::{Outcome, run};

/// Seeds of a run by default.
const SEEDS: u64 = 100;
/// Seeds that once failed.
const REGRESSIONS: &str = include_str!("seeds.txt");

fn outcome(plan: Plan) -> Outcome {
    let seed = plan.seed;
    let ran = catch_unwind(AssertUnwindSafe(|| run(plan, |_| {})));
    ran.unwrap_or_else(|_| panic!("seed {seed} panicked: SIM_SEED={seed} cargo test --test sim seeds -- --nocapture"))
}

fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

/// Runs seeds, on as many threads as there are cores, and reports those that fail.
fn run_all(seeds: &[u64]) {
    let next = AtomicUsize::new(0);
    let run_some = || {
        let mut ran = Vec::new();
        while let Some(seed) = seeds.get(next.fetch_add(1, Relaxed)) {
            ran.push((*seed, Outcome { trace: Vec::new(), ..outcome(Plan::new(*seed)) }));
        }
        ran
    };
    let threads = available_parallelism().map_or(1, usize::from);
    let mut ran: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run_some)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a seed panicked")).collect()
    });
    ran.sort_by_key(|(seed, _)| *seed);
    let (mut failed, mut checks) = (Vec::new(), BTreeMap::new());
    for (seed, outcome) in &ran {
        outcome.checks.iter().for_each(|(name, count)| *checks.entry(*name).or_insert(0) += count);
        if let Some(first) = outcome.violations.first() {
            let (profile, others) = (Plan::new(*seed).profile, outcome.violations.len() - 1);
            println!("seed {seed} ({profile:?}): {}: {} ({others} more)", first.invariant, first.what);
            failed.push(seed);
        }
    }
    println!("{} seeds; checks: {checks:?}", ran.len());
    assert_eq!(ran.len(), seeds.len());
    assert!(
        failed.is_empty(),
        "of {} seeds these fail: {failed:?}; SIM_SEED=n prints the trace; add them to tests/sim/seeds.txt",
        ran.len()
    );
}

/// Prints the log of all nodes that `RUST_LOG` selects, by the time of the simulation.
fn log() {
    use tracing_subscriber::filter::Targets;
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::util::SubscriberInitExt;
    use tracing_subscriber::{Layer, fmt, registry};

    struct SimTime;
    impl tracing_subscriber::fmt::time::FormatTime for SimTime {
        fn format_time(&self, w: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
            write!(w, "{:9.3}", turmoil::sim_elapsed().unwrap_or_default().as_secs_f64())
        }
    }
    let filter: Targets =
        std::env::var("RUST_LOG").unwrap_or_default().parse().expect("RUST_LOG has levels of modules");
    let lines = fmt::layer().with_timer(SimTime).with_ansi(false).with_writer(std::io::stdout);
    registry().with(lines.with_filter(filter)).init();
}

#[test]
fn seeds() {
    if let Some(seed) = env("SIM_SEED") {
        let plan = Plan::new(seed);
        println!("{plan:#?}");
        log();
        let outcome = outcome(plan);
        println!("{}\n{:?}", outcome.trace.join("\n"), outcome.checks);
        assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
        return;
    }
    let first = env("SIM_FIRST").unwrap_or(0);
    let seeds: Vec<_> = (first..first + env("SIM_SEEDS").unwrap_or(SEEDS)).collect();
    run_all(&seeds);
}

#[test]
fn seeds_that_failed_before() {
    let lines = REGRESSIONS.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let seeds: Vec<_> = lines.filter(|line| !line.is_empty()).map(|seed| seed.parse().expect("a seed")).collect();
    run_all(&seeds);
}

#[test]
fn a_seed_is_the_same_run_each_time() {
    for seed in [3, 5, 6] {
        let first = outcome(Plan::new(seed));
        assert!(first.trace.len() > 100, "{:?}", first.trace);
        let again = outcome(Plan::new(seed));
        let differs = first.trace.iter().zip(&again.trace).find(|(a, b)| a != b);
        assert!(differs.is_none(), "seed {seed}: {differs:?}");
        assert_eq!(first.trace.len(), again.trace.len(), "seed {seed}");
    }
}

/// Unlike in the plans of seeds, the cut lasts until the node has dropped the others from its placement and has taken over their
/// partitions. The run ends while peers that were announced then are still alive.
#[test]
fn what_a_node_accepts_while_it_is_cut_off_for_long_is_kept() {
    let plan = Plan {
        regions: 1,
        nodes: vec![NodeSpec { region: 0, clock: 0 }; 3],
        replicas: 2,
        hint_bytes: 64 << 10,
        swarms: 40,
        clients: 150,
        events: vec![(CALM, Event::Isolate { node: 0, time: Duration::from_secs(40) })],
        faults_end: Duration::from_secs(55),
        end: Duration::from_secs(125),
        ..Plan::of(1, Profile::Network)
    };
    let outcome = outcome(plan);
    assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
}

/// The new release speaks one more version of the protocol between nodes.
#[test]
fn a_rolling_upgrade_is_not_noticed() {
    let restart = |node| {
        let at = CALM + Duration::from_secs(14) * node as u32;
        (at, Event::Crash { node, down: Duration::from_secs(2), silent: false })
    };
    let plan = Plan {
        upgrade: Some([VERSIONS[0], VERSIONS[1] + 1]),
        regions: 3,
        nodes: (0..6).map(|node| NodeSpec { region: node / 2, clock: 0 }).collect(),
        events: (0..6).map(restart).collect(),
        faults_end: Duration::from_secs(100),
        end: Duration::from_secs(178),
        ..Plan::of(1, Profile::Nodes)
    };
    let outcome = outcome(plan);
    assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
}

#[test]
fn with_the_real_chitchat() {
    for seed in 0..8 {
        let outcome = outcome(Plan { chitchat: true, ..Plan::new(seed) });
        let trace = outcome.trace.join("\n");
        assert!(outcome.violations.is_empty(), "seed {seed}: {trace}\n{:#?}", outcome.violations);
    }
}
