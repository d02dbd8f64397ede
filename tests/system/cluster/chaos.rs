//! Random, overlapping faults under load: kills, pauses, restarts, and one-way or two-way network partitions.
//!
//! `CHAOS_SEED` runs one schedule. `CHAOS_SEEDS` sets the number of schedules, starting at `CHAOS_FIRST` (default 1).

use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::Load;
use tidings_testkit::load_report::{check_safety, excused_losses};
use tidings_testkit::network::{Namespaces, Network, REGIONS};

/// Fault-free time at the start and end of the load.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// SIGKILL, followed by a restart.
    Kill(&'static str),
    /// SIGTERM, followed by a restart.
    Restart(&'static str),
    /// SIGSTOP, followed by SIGCONT.
    Pause(&'static str),
    /// Drops packets from the first node to the second.
    OneWay(&'static str, &'static str),
    /// Drops packets between two nodes.
    Pair(&'static str, &'static str),
    /// Drops packets between a region and all others.
    Region(&'static str),
}

struct ScheduledFault {
    fault: Fault,
    begin: Duration,
    end: Duration,
}

/// Faults ordered by start time.
struct Schedule(Vec<ScheduledFault>);

impl Fault {
    /// Returns the node whose clients and partitions must fail over.
    fn unavailable_node(self) -> Option<&'static str> {
        match self {
            Self::Kill(node) | Self::Restart(node) | Self::Pause(node) => Some(node),
            _ => None,
        }
    }
}

impl Schedule {
    fn new(seed: u64, length: Duration) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut planned: Vec<ScheduledFault> = Vec::new();
        let mut begin = QUIET_PERIOD;
        loop {
            let end = begin + Duration::from_millis(random.random_range(1_000..9_000));
            if end + QUIET_PERIOD > length {
                return Self(planned);
            }
            let pair: Vec<&'static str> = SIX_NODES.sample(&mut random, 2).copied().collect();
            let fault = match random.random_range(0..8) {
                0 => Fault::Kill(pair[0]),
                1 => Fault::Restart(pair[0]),
                2 | 3 => Fault::Pause(pair[0]),
                4 | 5 => Fault::OneWay(pair[0], pair[1]),
                6 => Fault::Pair(pair[0], pair[1]),
                _ => Fault::Region(REGIONS.choose(&mut random).unwrap()),
            };
            // At most one node is down or recovering, because losing both copies of a record is outside the guarantee.
            let overlaps = planned.iter().any(|other| {
                let recovered = other.end + Duration::from_secs(12);
                fault.unavailable_node().is_some() && other.fault.unavailable_node().is_some() && begin < recovered
            });
            if !overlaps {
                planned.push(ScheduledFault { fault, begin, end });
            }
            begin += Duration::from_millis(random.random_range(500..6_000));
        }
    }

    /// Injects and reverts each fault at its scheduled time.
    fn run(&self, cluster: &mut Cluster, started: Instant) {
        let begins = self.0.iter().map(|it| (it.begin, true, it.fault));
        let ends = self.0.iter().map(|it| (it.end, false, it.fault));
        let mut steps: Vec<_> = begins.chain(ends).collect();
        steps.sort_by_key(|(at, ..)| *at);
        for (at, begins, fault) in steps {
            sleep((started + at).saturating_duration_since(Instant::now()));
            step(cluster, fault, begins);
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|ScheduledFault { fault, begin, end }| {
            write!(f, "\n  {begin:>7.1?} to {end:>7.1?}: {fault:?}")
        })
    }
}

fn step(cluster: &mut Cluster, fault: Fault, begins: bool) {
    let drop_packets = |cluster: &Cluster, from: &str, to: &str| {
        let namespaces = cluster.network.namespaces();
        let [from_ip, to_ip] = [from, to].map(|node| cluster.network.ip(node).to_string());
        let region = to.split_once('-').unwrap().0;
        let action = if begins { "-I" } else { "-D" };
        let rule = [action, "INPUT", "-s", &from_ip, "-d", &to_ip];
        // Only gossip and RPC ports, because a region's clients share the addresses of its nodes.
        for ports in
            [["-p", "udp", "--dport", "7071"], ["-p", "tcp", "--dport", "7072"], ["-p", "tcp", "--sport", "7072"]]
        {
            namespaces.iptables(region, &[&rule[..], &ports, &["-j", "DROP"]].concat());
        }
    };
    match (fault, begins) {
        (Fault::Kill(node), true) => cluster.signal(node, Signal::KILL),
        (Fault::Restart(node), true) => {
            cluster.signal(node, Signal::TERM);
            cluster.wait_for_exit(node);
        }
        (Fault::Kill(node) | Fault::Restart(node), false) => cluster.start_node(node),
        (Fault::Pause(node), true) => cluster.signal(node, Signal::STOP),
        (Fault::Pause(node), false) => cluster.signal(node, Signal::CONT),
        (Fault::OneWay(from, to), _) => drop_packets(cluster, from, to),
        (Fault::Pair(a, b), _) => {
            drop_packets(cluster, a, b);
            drop_packets(cluster, b, a);
        }
        (Fault::Region(region), _) => {
            for (a, b) in SIX_NODES.iter().flat_map(|a| SIX_NODES.map(|b| (*a, b))) {
                let [in_a, in_b] = [a, b].map(|node| node.starts_with(region));
                if in_a != in_b {
                    drop_packets(cluster, a, b);
                }
            }
        }
    }
}

fn run_seed(seed: u64, figures: &mut Figures) {
    let seconds = choose(20, 75);
    let network = Network::Namespaces(Namespaces::new(&REGIONS));
    let mut cluster = Cluster::start_on(network, &SIX_NODES, &[]);

    let schedule = Schedule::new(seed, Duration::from_secs(seconds));
    assert!(!schedule.0.is_empty(), "seed {seed} has no faults");
    println!("seed {seed}:{schedule}");
    let started = Instant::now();
    let (rate, verify_after) = choose((100, 12), (500, 45));
    let loads = REGIONS.map(|region| {
        let own = [format!("{region}-1"), format!("{region}-2")];
        let own: Vec<&str> = own.iter().map(String::as_str).collect();
        let args = format!(
            "--mode open --rate {rate} --duration {seconds}s --peers {} --swarms 60 --sources 16 \
             --distribution uniform --stops 0.02 --scrapes 0 --failover --verify-after {verify_after}s --seed {}",
            rate * 12,
            seed * 10 + region.len() as u64 + u64::from(region.as_bytes()[0]),
        );
        Load::start(&cluster, region, &own, &SIX_NODES, &args)
    });
    schedule.run(&mut cluster, started);
    for (load, region) in loads.into_iter().zip(REGIONS) {
        let report = load.finish();
        println!("clients of {region}:");
        // Each node stores half of its region's load, and a fiftieth of the announces are stops.
        let kills = schedule.0.iter().filter(|it| matches!(it.fault, Fault::Kill(node) if node.starts_with(region)));
        let excused = kills.count() as u64 * excused_losses(rate / 2);
        check_safety(figures, &[report], excused, excused.div_ceil(50));
    }
    cluster.wait_ready();
    assert!(SIX_NODES.iter().all(|node| cluster.is_alive(node)));
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn random_faults_neither_lose_nor_resurrect_peers() {
    let number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seeds = match number("CHAOS_SEED") {
        Some(seed) => seed..seed + 1,
        None => {
            let first = number("CHAOS_FIRST").unwrap_or(1);
            first..first + number("CHAOS_SEEDS").unwrap_or(choose(1, 20))
        }
    };
    let mut figures = Figures::default();
    for seed in seeds {
        run_seed(seed, &mut figures);
    }
    figures.assert_passed();
}
