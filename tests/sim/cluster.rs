//! Simulates clusters of three to nine nodes under client load. A seed selects the faults: crashes, stalls, cuts,
//! splits, sick nodes and links, packet loss, clock jumps, joins and leaves. The invariants are in
//! `tests/testkit/sim/invariants`.
//!
//! ```console
//! $ cargo test --test sim cluster -- --include-ignored                     # 30 seeds, regressions and scenarios
//! $ SIM_SEEDS=2000 cargo test --test sim seed_sweep -- --ignored           # number of seeds
//! $ SIM_FIRST=500 cargo test --test sim seed_sweep -- --ignored            # first seed
//! $ SIM_SEED=17 cargo test --test sim seed_sweep -- --ignored --nocapture  # one seed, with its trace
//! ```
//!
//! `SIM_SEED` also prints node logs, filtered by `RUST_LOG` (for example `turmoil=info,tidings=debug`).
//!
//! A run has a fault phase, during which invariants are checked continuously, and a recovery phase, after which all
//! copies must have converged.
//!
//! **Network.** The seed also selects the path between regions: a round trip of 120 to 400 ms, up to 1 % loss, and a
//! bandwidth. Loss drops gossip, stalls streams until the retransmission, and limits the rate of each connection. These
//! conditions are not faults: they last for the whole run and excuse neither lost data nor a link reported down.
//!
//! **Sickness.** In a quarter of the seeds, a node, a link or a region is sick, in one direction or both. It is slow
//! (60 to 300 ms), stalls (80 of every 100 ms, 200 ms of every second, or 2 s of every 4) or loses 10 to 30 % of its
//! packets. The `Sick` profile may add a second sick node, the crash of a healthy one, clock skew or a relapse, and
//! runs until ownership has returned. `SickStorm` adds all other faults. Clients complete, stop and restart without a
//! pause, so that duplicates arrive after later announces. Sickness excuses replication lag, but no loss, resurrection
//! or double count. The trace shows hedges and suspicions.
//!
//! **Restarts.** `restarts_lose_nothing_silently` has seeds of its own, with one to five nodes in any regions, with and
//! without disks and seeds. They stop, start, join and leave in any order, or are restarted one by one as fast as their
//! readiness allows. A disk has what its node saved at its last graceful stop.
//!
//! **WebTorrent.** In three of eleven seeds, nodes also serve WebSockets, with the real HTTP frontend on streams in
//! memory. Sixteen browsers at all nodes join, complete and stop torrents, leave, go offline and return, open standby
//! sockets, and reconnect when their node dies. With the node and network faults, owner actors then panic too. No offer
//! or answer may ever reach the wrong peer. 40 s after the last fault, every node must count and reach exactly the live
//! peers. `webtorrent_sweep.rs` has WebTorrent in every seed, and `webtorrent.rs` tests its timers.
//!
//! **Determinism.** A run uses one thread, virtual time and seeded randomness. chitchat uses system randomness, so most
//! runs replace it with scripted gossip; the few runs that use it are not reproducible. A few seeds also run slightly
//! differently after other seeds in the same process, so they may fail only in a sweep. Each node is the real member,
//! with its lifecycle, tables, partitions and ledger, on turmoil's TCP and a disk in memory.
//!
//! **Operators.** `lifecycle.rs` adds an operator, who changes lists or users, replaces disks and closes single ports.
//! Its `counts_seed_sweep` counts downloads while clients share addresses, clocks are weeks off, and disks fill or stall.
//!
//! **Limitations.** Threads, real files, TLS and the BitTorrent frontends are tested elsewhere. Nothing is retransmitted
//! after a cut, so the connection stays broken until the link detects it. Otherwise packet loss adds at most the time
//! of two consecutive retransmissions to a round trip, and a SYN is never lost. Only stream payload uses bandwidth. A
//! stall delays a node's messages in both directions, and its owners send no deltas, but its other timers keep running.
//! A sickness does not delay clients. Messages take whole steps of 20 ms, so `cluster.hedge_delay` is raised until no
//! healthy reply is overdue, and the mildest sicknesses go unnoticed. WebSockets take one step to any region, lose
//! nothing, and end at once when their node crashes.
//!
//! **Clocks.** Skew of up to a minute (`MAX_SKEW`) is tolerated. The `Regions` profile covers it, and adds a node with
//! a larger skew that must not join. The `Clocks` profile has jumps of up to five minutes. It requires availability
//! throughout and eventual convergence, but durability and no resurrection only for records that the jumps cannot
//! affect. Logical clocks never go back, so one that was five minutes ahead is rejected for four more minutes, during
//! which copies diverge.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, available_parallelism};
use std::time::Duration;

use tidings_cluster::link::VERSIONS;
use tidings_common::clock::Uptime;
use tidings_testkit::figures::choose;
use tidings_testkit::sim::invariants::{self, convergence, stable_ownership, survival};
use tidings_testkit::sim::node::{EXITS, REPORTED_LOSSES};
use tidings_testkit::sim::plan::{Event, NodeSpec, PROBATION, Plan, Profile, RETURN_PERIOD, WARMUP_END};
use tidings_testkit::sim::run::{RunReport, run};
use tidings_testkit::sim::sickness::{Flow, Scope, Sickness, Symptom};

/// Default number of seeds in a sweep, which includes every profile but `SickStorm`.
const DEFAULT_SEEDS: u64 = 20;
/// Number of seeds in the smoke set. The sweep starts after them.
const SMOKE_SEEDS: u64 = 10;

fn simulate(plan: Plan) -> RunReport {
    let seed = plan.seed;
    let ran = catch_unwind(AssertUnwindSafe(|| run(plan, |_| {})));
    ran.unwrap_or_else(|_| panic!("seed {seed} panicked; rerun the sweep with SIM_SEED={seed} for the trace"))
}

fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

/// Runs plans in parallel and asserts that all pass. Returns the number of evaluations of each invariant.
fn run_all(plans: &[Plan]) -> BTreeMap<&'static str, u64> {
    assert!(!plans.is_empty(), "no seeds to run");
    let next = AtomicUsize::new(0);
    let run_some = || {
        let mut ran = Vec::new();
        while let Some(plan) = plans.get(next.fetch_add(1, Relaxed)) {
            let report = RunReport { trace: Vec::new(), ..simulate(plan.clone()) };
            if let Some(first) = report.violations.first() {
                let others = report.violations.len() - 1;
                println!(
                    "seed {} ({:?}): {}: {} ({others} more)",
                    plan.seed, plan.profile, first.invariant, first.message
                );
                println!("{}", serde_json::to_string(plan).unwrap());
            }
            ran.push((plan.seed, report));
        }
        ran
    };
    let threads = available_parallelism().map_or(1, usize::from);
    let ran: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run_some)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a seed panicked")).collect()
    });
    let mut checks = BTreeMap::new();
    for (name, count) in ran.iter().flat_map(|(_, report)| &report.checks) {
        *checks.entry(*name).or_insert(0) += count;
    }
    println!("{} seeds; checks: {checks:?}", ran.len());
    let [writes, excused] =
        [survival::WRITES, survival::EXCUSED_WRITES].map(|name| checks.get(name).copied().unwrap_or(0));
    println!("{excused} of {writes} writes are excused ({:.2} %)", 100.0 * excused as f64 / writes as f64);
    assert_eq!(ran.len(), plans.len());
    let failed: Vec<_> = ran.iter().filter(|(_, report)| !report.violations.is_empty()).map(|(seed, _)| seed).collect();
    assert!(failed.is_empty(), "seeds {failed:?} failed; SIM_SEED=n prints a trace; see tests/sim/regressions.txt");
    checks
}

/// Prints node logs with simulated timestamps, filtered by `RUST_LOG`.
fn init_logging() {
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
        std::env::var("RUST_LOG").unwrap_or_default().parse().expect("RUST_LOG must be a list of target=level");
    let lines = fmt::layer().with_timer(SimTime).with_ansi(false).with_writer(std::io::stdout);
    registry().with(lines.with_filter(filter)).init();
}

/// The shortest profile: three nodes for about 45 simulated seconds.
#[test]
fn converges_after_stalls_and_queue_overflows() {
    let report = simulate(Plan::of(9, Profile::Overflow));
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

#[test]
#[ignore = "slow"]
fn first_seeds_uphold_invariants() {
    run_all(&Vec::from_iter((0..SMOKE_SEEDS).map(Plan::new)));
}

/// Runs `count` seeds, unless the environment selects others. Each of `expected` must be among their checks.
pub fn sweep(plan: fn(u64) -> Plan, count: u64, expected: &[&str]) {
    if let Some(seed) = env("SIM_SEED") {
        let plan = plan(seed);
        println!("{plan:#?}");
        init_logging();
        let report = simulate(plan);
        println!("{}\n{:?}", report.trace.join("\n"), report.checks);
        assert!(report.violations.is_empty(), "{:#?}", report.violations);
        return;
    }
    let first = env("SIM_FIRST").unwrap_or(SMOKE_SEEDS);
    let seeds: Vec<_> = (first..first + env("SIM_SEEDS").unwrap_or(count)).map(plan).collect();
    let checks = run_all(&seeds);
    // Counts normally reach other regions with their deltas, or with the repair that follows a fault.
    let extended = checks.get(convergence::EXTENDED_RUNS).copied().unwrap_or(0);
    assert!(extended <= 1 + seeds.len() as u64 / 200, "a count lagged in {extended} runs");
    // A shorter manual sweep may not include every profile.
    if seeds.len() as u64 >= count.min(DEFAULT_SEEDS) {
        for name in expected {
            assert!(checks.contains_key(name), "{name} was never checked");
        }
    }
}

#[test]
#[ignore = "slow"]
fn seed_sweep_upholds_invariants() {
    let expected = [&invariants::ALL[..], &invariants::OCCURRENCES].concat();
    sweep(Plan::new, choose(DEFAULT_SEEDS, 1000), &expected);
}

#[test]
#[ignore = "slow"]
fn restarts_lose_nothing_silently() {
    sweep(Plan::with_restarts, choose(DEFAULT_SEEDS, 1000), &[survival::NAME, EXITS, REPORTED_LOSSES]);
}

#[test]
#[ignore = "slow"]
fn regressions_uphold_invariants() {
    let lines = include_str!("regressions.txt").lines().filter(|line| !line.starts_with('#'));
    run_all(&Vec::from_iter(lines.map(|line| serde_json::from_str(line).unwrap())));
}

#[test]
#[ignore = "slow"]
fn same_seed_produces_same_trace() {
    for seed in [2, 3, 5, 6] {
        let first = simulate(Plan::new(seed));
        assert!(first.trace.len() > 100, "{:?}", first.trace);
        let again = simulate(Plan::new(seed));
        let differs = first.trace.iter().zip(&again.trace).find(|(a, b)| a != b);
        assert!(differs.is_none(), "seed {seed}: {differs:?}");
        assert_eq!(first.trace.len(), again.trace.len(), "seed {seed}");
    }
}

/// Few seeds have a sickness so clear that it must cause a suspicion.
#[test]
#[ignore = "slow"]
fn distant_node_is_suspected_for_a_while() {
    let symptom = Symptom::Slow(Duration::from_millis(200));
    let sickness = Sickness { scope: Scope::Node(0), flow: Flow::Both, symptom };
    let time = Duration::from_secs(20);
    let report = simulate(Plan {
        events: vec![(WARMUP_END, Event::Sick { sickness, time })],
        faults_end: WARMUP_END + time,
        end: WARMUP_END + time + PROBATION + RETURN_PERIOD,
        ..Plan::of(2, Profile::Sick)
    });
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
    assert!(report.checks.contains_key(stable_ownership::DUE_SUSPICIONS), "{:?}", report.checks);
}

/// Unlike in generated plans, the isolation lasts until the node has removed the others from its placement and assumed
/// their partitions. The run ends before the peers announced during the isolation expire.
#[test]
#[ignore = "slow"]
fn announces_survive_long_isolation() {
    let plan = Plan {
        regions: 1,
        nodes: vec![NodeSpec { region: 0, clock: 0 }; 3],
        replicas: 2,
        hint_bytes: 64 << 10,
        swarms: 40,
        clients: 150,
        events: vec![(WARMUP_END, Event::Isolate { node: 0, time: Duration::from_secs(40) })],
        faults_end: Uptime::from_secs(55),
        end: Uptime::from_secs(125),
        ..Plan::of(1, Profile::Network)
    };
    let report = simulate(plan);
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

/// Restarted nodes support one additional RPC protocol version.
#[test]
#[ignore = "slow"]
fn rolling_upgrade_upholds_invariants() {
    let restart = |node| {
        let at = WARMUP_END + Duration::from_secs(14) * node as u32;
        (at, Event::Crash { node, down: Duration::from_secs(2), silent: false })
    };
    let plan = Plan {
        upgrade: Some([VERSIONS[0], VERSIONS[1] + 1]),
        regions: 3,
        nodes: (0..6).map(|node| NodeSpec { region: node / 2, clock: 0 }).collect(),
        events: (0..6).map(restart).collect(),
        faults_end: Uptime::from_secs(100),
        end: Uptime::from_secs(178),
        ..Plan::of(1, Profile::Nodes)
    };
    let report = simulate(plan);
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

#[test]
#[ignore = "slow"]
fn invariants_hold_with_chitchat() {
    for seed in 0..8 {
        let report = simulate(Plan { chitchat: true, ..Plan::new(seed) });
        let trace = report.trace.join("\n");
        assert!(report.violations.is_empty(), "seed {seed}: {trace}\n{:#?}", report.violations);
    }
}
