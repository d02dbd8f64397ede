//! Random schedules: nodes that are killed, paused and restarted, regions and pairs of nodes that cannot reach each other, in
//! one direction or both, at times one during the other, under load.
//!
//! `CHAOS_SEED` runs one schedule, `CHAOS_SEEDS` that many from `CHAOS_FIRST` (1) on.

use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use super::load::Load;
use tidings_testkit::cluster::{Cluster, SIX};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::skipped::{missing_program, skipped};

/// When faults may begin, after the start of the load.
const CALM: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// `kill -9`, and a new start at the end.
    Kill(&'static str),
    /// SIGTERM, and a new start at the end.
    Restart(&'static str),
    /// SIGSTOP, SIGCONT at the end.
    Pause(&'static str),
    /// No packet from the first node reaches the second.
    OneWay(&'static str, &'static str),
    /// No packet between two nodes.
    Pair(&'static str, &'static str),
    /// No packet between a region and all others.
    Region(&'static str),
}

/// A fault and its time.
struct Planned {
    fault: Fault,
    begin: Duration,
    end: Duration,
}

/// The faults of a seed, by their start.
struct Schedule(Vec<Planned>);

impl Fault {
    /// The node that its clients cannot reach, and whose partitions the other node of its region has to answer for.
    fn takes_away(self) -> Option<&'static str> {
        match self {
            Self::Kill(node) | Self::Restart(node) | Self::Pause(node) => Some(node),
            _ => None,
        }
    }
}

impl Schedule {
    fn new(seed: u64, length: Duration) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut planned: Vec<Planned> = Vec::new();
        let mut begin = CALM;
        loop {
            let end = begin + Duration::from_millis(random.random_range(1_000..9_000));
            if end + CALM > length {
                return Self(planned);
            }
            let two: Vec<&'static str> = SIX.sample(&mut random, 2).copied().collect();
            let fault = match random.random_range(0..8) {
                0 => Fault::Kill(two[0]),
                1 => Fault::Restart(two[0]),
                2 | 3 => Fault::Pause(two[0]),
                4 | 5 => Fault::OneWay(two[0], two[1]),
                6 => Fault::Pair(two[0], two[1]),
                _ => Fault::Region(REGIONS.choose(&mut random).expect("there are regions")),
            };
            // Only one node is away at a time, until it has its partitions again: there is no promise for records whose two
            // copies are both away.
            let busy = planned.iter().any(|other| {
                let again = other.end + Duration::from_secs(12);
                fault.takes_away().is_some() && other.fault.takes_away().is_some() && begin < again
            });
            if !busy {
                planned.push(Planned { fault, begin, end });
            }
            begin += Duration::from_millis(random.random_range(500..6_000));
        }
    }

    /// Carries out the schedule, including the end of each fault.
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
        self.0
            .iter()
            .try_for_each(|Planned { fault, begin, end }| write!(f, "\n  {begin:>7.1?} to {end:>7.1?}: {fault:?}"))
    }
}

fn step(cluster: &mut Cluster, fault: Fault, begins: bool) {
    let drop_packets = |cluster: &Cluster, from: &str, to: &str| {
        let Network::Namespaces(namespaces) = &cluster.network else { unreachable!() };
        let [from_ip, to_ip] = [from, to].map(|node| cluster.network.ip(node).to_string());
        let region = to.split_once('-').unwrap().0;
        let action = if begins { "-I" } else { "-D" };
        let rule = [action, "INPUT", "-s", &from_ip, "-d", &to_ip];
        // Gossip and links only, because the clients of a region have the same addresses as its nodes.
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
            cluster.wait_end(node);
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
            for (a, b) in SIX.iter().flat_map(|a| SIX.map(|b| (*a, b))) {
                let [in_a, in_b] = [a, b].map(|node| node.starts_with(region));
                if in_a != in_b {
                    drop_packets(cluster, a, b);
                }
            }
        }
    }
}

/// Runs one schedule.
fn chaos(seed: u64, figures: &mut Figures) {
    let seconds = choose(20, 75);
    let network = Network::Namespaces(Namespaces::new(&REGIONS));
    let mut cluster = Cluster::new(network, &["cluster.ack=replica"]);
    SIX.iter().for_each(|node| cluster.start_node(node));
    cluster.wait_ready();

    let schedule = Schedule::new(seed, Duration::from_secs(seconds));
    println!("seed {seed}:{schedule}");
    let started = Instant::now();
    let (rate, verify_after) = choose((100, 12), (500, 45));
    let loads = REGIONS.map(|region| {
        let own = [format!("{region}-1"), format!("{region}-2")];
        let own: Vec<&str> = own.iter().map(String::as_str).collect();
        let args = format!(
            "--mode open --rate {rate} --duration {seconds}s --peers {} --swarms 60 --sources 16 --spread uniform \
             --stops 0.02 --scrapes 0 --failover --verify-after {verify_after}s --seed {}",
            rate * 12,
            seed * 10 + region.len() as u64 + u64::from(region.as_bytes()[0]),
        );
        Load::start(&cluster, region, &own, &SIX, &args)
    });
    schedule.run(&mut cluster, started);
    for (load, region) in loads.into_iter().zip(REGIONS) {
        let report = load.finish();
        println!("clients of {region}:");
        report.judge(figures, 0);
    }
    cluster.wait_ready();
    assert!(SIX.iter().all(|node| cluster.is_alive(node)));
}

#[test]
fn random_faults_lose_nothing_and_bring_nothing_back() {
    if let Some(missing) = namespace::missing().or_else(|| missing_program("iptables")) {
        return skipped("random_faults_lose_nothing_and_bring_nothing_back", &missing);
    }
    let number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seeds = match number("CHAOS_SEED") {
        Some(seed) => seed..seed + 1,
        None => {
            let first = number("CHAOS_FIRST").unwrap_or(1);
            first..first + number("CHAOS_SEEDS").unwrap_or(choose(1, 20))
        }
    };
    let mut figures = Figures::default();
    seeds.for_each(|seed| chaos(seed, &mut figures));
    figures.verdict();
}
