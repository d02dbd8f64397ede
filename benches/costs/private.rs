//! CPU time and memory of private HTTP announces, relative to public ones and to an earlier commit.

use std::cell::Cell;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread::{scope, sleep};
use std::time::Duration;

use tidings_load::{LoadTest, Mix, Population, Progress, Spec, Target, Transport};
use tidings_protocol::InfoHash;
use tidings_testkit::binary::binary;
use tidings_testkit::comparison::pin_to_core;
use tidings_testkit::figures::{Figures, choose, cores};
use tidings_testkit::network::Network;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::{Site, info_hash, passkey};

const USERS: u32 = 100_000;
const PEERS_PER_TORRENT: u32 = 5;
const CONNECTIONS: u32 = 512;
const ROUNDS: u64 = 2;

struct Subject {
    site: Site,
    spec: Spec,
    population: Population,
    nodes: Vec<&'static str>,
    /// The load saturates the node, which sheds requests if it is also kept off its core.
    shed: Cell<u64>,
}

pub(super) fn spec(site: &Site, is_private: bool, peers: u32) -> Spec {
    let swarms = peers / PEERS_PER_TORRENT;
    let members = || tidings_load::Site {
        passkeys: (1..=USERS).map(passkey).collect(),
        info_hashes: (1..=swarms).map(info_hash).map(InfoHash).collect(),
    };
    let path = if is_private { "/announce/PASSKEY" } else { "/announce" };
    Spec {
        transport: Transport::Http,
        targets: vec![Target { addr: site.announce("eu-1"), host: "t".into(), path: path.into() }],
        failover: false,
        attempts: 1,
        verify_at: Vec::new(),
        verify_after: Duration::ZERO,
        verify_within: Duration::ZERO,
        open: None,
        swarms,
        peers,
        zipf_exponent: 0.0,
        sources: CONNECTIONS,
        distinct_addresses: true,
        window: 1,
        workers: 1,
        seed: 1,
        num_want: 50,
        mix: Mix { seeders: 0.5, completes: 0.0, stops: 0.0, scrapes: 0.0 },
        connect_each: false,
        timeout: Duration::from_secs(30),
        site: is_private.then(members).map(Arc::new),
    }
}

impl Subject {
    fn start(binary: PathBuf, is_private: bool, peers: u32) -> Self {
        let settings = [
            &format!("private.enabled={is_private}"),
            "announce.threads=1",
            // The limits are checked, but never reached.
            "rate_limit.exempt_networks=[]",
            "rate_limit.announces_per_second=10000",
        ];
        let mut site = Site::start(Network::loopback(), &[], &settings);
        site.binary = binary;
        let spec = spec(&site, is_private, peers);
        let population = Population::new(&spec);
        let mut it = Self { site, spec, population, nodes: Vec::new(), shed: Cell::new(0) };
        it.add_node("eu-1");
        if is_private {
            it.site.populate("eu-1", USERS, it.spec.swarms);
        }
        it
    }

    fn add_node(&mut self, node: &'static str) {
        self.site.launch(node, &[]);
        self.site.wait_ready();
        wait_until("the accounts are copied", || {
            self.nodes.is_empty()
                || self.spec.site.is_none()
                || self.site.try_run(node, "private user show 1", "").is_ok()
        });
        self.nodes.push(node);
        if let Some(core) = cores()[0] {
            let pin = ["-a", "-p", "-c", &core.to_string(), &self.site.pid(node).to_string()];
            assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
        }
    }

    fn fill(&self) {
        let progress = Progress::default();
        LoadTest::new(&self.spec, &self.population).unwrap().fill(&progress).unwrap();
        assert_converges("all peers are stored", self.spec.peers, || self.site.metrics("eu-1").records() as u32);
    }

    /// Sends at least this many announces, and returns the number of successful ones.
    fn load(&self, announces: u64, keep_alive: bool) -> u64 {
        let spec = Spec { connect_each: !keep_alive, ..self.spec.clone() };
        let progress = Progress::default();
        let report = scope(|threads| {
            threads.spawn(|| {
                while progress.responses() < announces && !progress.is_stopped() {
                    sleep(Duration::from_millis(20));
                }
                progress.stop();
            });
            let report =
                LoadTest::new(&spec, &self.population).and_then(|mut it| it.load(Duration::from_mins(10), &progress));
            progress.stop();
            report.unwrap()
        });
        let stats = report.stats;
        assert!(stats.malformed.count == 0 && stats.errors.count < announces / 20, "{:?}", stats.errors);
        self.shed.update(|shed| shed + stats.errors.count);
        progress.responses()
    }

    /// Checks that a private node has done the work of recording the announces.
    fn assert_credited(&self) {
        let Some(&acknowledged) = self.population.uploaded().first() else { return };
        let credited = self.site.json("eu-1", "private user show 1")["totals"]["uploaded"].as_u64().unwrap();
        assert!(credited >= acknowledged, "{credited} of {acknowledged}");
    }

    /// Returns the CPU seconds of all threads of all nodes, once a running checkpoint has ended.
    fn cpu_seconds(&self) -> f64 {
        let total = || {
            self.nodes
                .iter()
                .map(|node| self.site.process(node).stat().unwrap())
                .map(|it| it.utime + it.stime)
                .sum::<u64>()
        };
        loop {
            let before = total();
            sleep(Duration::from_millis(1500));
            if total() - before < 40 {
                return total() as f64 / procfs::ticks_per_second() as f64;
            }
        }
    }
}

/// Returns the CPU microseconds per announce of each subject. Each measurement spans whole checkpoints.
fn compare(subjects: &[Subject; 2], keep_alive: bool) -> [f64; 2] {
    let before = subjects.each_ref().map(Subject::cpu_seconds);
    let mut announces = [0; 2];
    for _ in 0..ROUNDS {
        for (subject, announces) in subjects.iter().zip(&mut announces) {
            *announces += subject.load(choose(20_000, 520_000) / ROUNDS, keep_alive);
        }
    }
    let costs = [0, 1].map(|at| (subjects[at].cpu_seconds() - before[at]) * 1e6 / announces[at] as f64);
    for subject in subjects {
        subject.assert_credited();
    }
    costs
}

#[test]
#[ignore = "acceptance"]
fn private_announce_costs_at_most_twice_a_public_one() {
    let peers = choose(50_000, 5_000_000);
    let mut subjects = [false, true].map(|is_private| Subject::start(binary(), is_private, peers));
    let mut figures = Figures::default();
    pin_to_core(cores()[1]);
    for subject in &subjects {
        subject.fill();
    }
    for has_replica in [false, true] {
        let name = if has_replica { "two nodes" } else { "one node" };
        for (keep_alive, kind) in [(true, "keep-alive"), (false, "a connection each")] {
            let [public, private] = compare(&subjects, keep_alive);
            let (label, value) = (
                format!("{name}, {kind}: CPU per announce"),
                format!("{:.2} × ({private:.1} µs against {public:.1} µs)", private / public),
            );
            if has_replica {
                figures.note(&label, value)
            } else {
                figures.timing(&label, value, "≤ 2 ×", private <= 2.0 * public)
            }
        }
        let shed = subjects.each_ref().map(|it| it.shed.take());
        figures.note(&format!("{name}: public and private requests shed"), format!("{shed:?}"));
        let site = &subjects[1].site;
        let peak = subjects[1].nodes.iter().map(|node| site.peak_memory(node) / u64::from(peers)).max().unwrap();
        figures.timing(&format!("{name}: peak memory per peer and node"), format!("{peak} B"), "≤ 300 B", peak <= 300);
        let file = |name| fs::metadata(site.dir.path().join("eu-1").join(name)).unwrap().len() / u64::from(peers);
        figures.note(
            &format!("{name}: checkpoint and journal files per peer"),
            format!("{} B, {} B", file("accounts.redb"), file("journal.redb")),
        );
        for subject in &mut subjects {
            assert_eq!(subject.site.metrics("eu-1").records() as u32, peers);
            if !has_replica {
                subject.add_node("eu-2");
            }
        }
    }
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn repairable_accounts_cost_no_more_than_the_earlier_ledger() {
    let peers = choose(50_000, 1_000_000);
    let earlier = std::env::var_os("BEFORE_OUTCOMES_BINARY").expect("tests/acceptance sets BEFORE_OUTCOMES_BINARY");
    let mut subjects = [earlier.into(), binary()].map(|binary| Subject::start(binary, true, peers));
    let mut figures = Figures::default();
    pin_to_core(cores()[1]);
    for subject in &subjects {
        subject.fill();
    }
    for (name, added_node) in [("one node", None), ("two nodes", Some("eu-2"))] {
        if let Some(node) = added_node {
            for subject in &mut subjects {
                subject.add_node(node);
            }
        }
        let [before, now] = compare(&subjects, true);
        let value = format!("{:.2} × ({now:.1} µs against {before:.1} µs)", now / before);
        figures.timing(&format!("{name}: CPU per announce"), value, "≤ 1 ×", now <= before);
    }
    figures.assert_passed();
}
