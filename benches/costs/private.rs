//! CPU time and memory of private HTTP announces, relative to public ones.

use std::cell::Cell;
use std::fs;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use tidings_load::{LoadTest, Mix, Population, Progress, Spec, Target, Transport};
use tidings_protocol::InfoHash;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::cluster::private::{info_hash, passkey};
use tidings_testkit::network::Network;
use tidings_testkit::pinned::{SERVER_CORE, pin};
use tidings_testkit::traffic;
use tidings_testkit::wait::wait_until;

const USERS: u32 = 100_000;
const PEERS: u32 = 5_000_000;
const PEERS_PER_TORRENT: u32 = 5;
const CONNECTIONS: u32 = 512;
const ROUNDS: u64 = 2;
const ANNOUNCES_PER_ROUND: u64 = 260_000;

struct Subject {
    cluster: Cluster,
    spec: Spec,
    population: Population,
    nodes: Vec<&'static str>,
    /// The load saturates the node, which sheds requests if it is also kept off its core.
    shed: Cell<u64>,
}

/// Returns a closed-loop HTTP load. It is private if it has `users`.
fn spec(cluster: &Cluster, users: Option<u32>, peers: u32) -> Spec {
    let swarms = peers / PEERS_PER_TORRENT;
    let members = |users: u32| tidings_load::Site {
        passkeys: (1..=users).map(passkey).collect(),
        info_hashes: (1..=swarms).map(info_hash).map(InfoHash).collect(),
    };
    let path = if users.is_some() { "/announce/PASSKEY" } else { "/announce" };
    Spec {
        transport: Transport::Http,
        targets: vec![Target { addr: cluster.announce("eu-1"), host: "t".into(), path: path.into() }],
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
        site: users.map(members).map(Arc::new),
    }
}

impl Subject {
    fn start(is_private: bool) -> Self {
        let settings = [
            &format!("private.enabled={is_private}"),
            "announce.threads=1",
            // The limits are checked, but never reached.
            "rate_limit.exempt_networks=[]",
            "rate_limit.requests_per_second=10000",
        ];
        let cluster = Cluster::private(Network::loopback(), &[], &settings);
        let spec = spec(&cluster, is_private.then_some(USERS), PEERS);
        let population = Population::new(&spec);
        let mut it = Self { cluster, spec, population, nodes: Vec::new(), shed: Cell::new(0) };
        it.add_node("eu-1");
        if is_private {
            it.cluster.populate("eu-1", USERS, it.spec.swarms);
        }
        it
    }

    fn add_node(&mut self, node: &'static str) {
        self.cluster.launch(node, &[]);
        self.cluster.wait_ready();
        wait_until("the accounts are copied", || {
            self.nodes.is_empty()
                || self.spec.site.is_none()
                || self.cluster.try_run(node, "private user show 1", "").is_ok()
        });
        self.nodes.push(node);
        pin(self.cluster.pid(node), SERVER_CORE);
    }

    fn fill(&self) {
        let progress = Progress::default();
        LoadTest::new(&self.spec, &self.population).unwrap().fill(&progress).unwrap();
        wait_until("all peers are stored", || self.cluster.metrics("eu-1").records() as u32 == PEERS);
    }

    /// Sends at least this many announces, and returns the number of successful ones.
    fn load(&self, announces: u64, keep_alive: bool) -> u64 {
        let spec = Spec { connect_each: !keep_alive, ..self.spec.clone() };
        let progress = Progress::default();
        let stop_when_done = || {
            if progress.responses() >= announces {
                progress.stop();
            }
        };
        let load = || LoadTest::new(&spec, &self.population).unwrap().load(Duration::from_mins(10), &progress).unwrap();
        let report = traffic::beside(Duration::from_millis(20), [stop_when_done], load);
        let stats = report.stats;
        assert!(stats.malformed.count == 0 && stats.errors.count < announces / 20, "{:?}", stats.errors);
        self.shed.update(|shed| shed + stats.errors.count);
        progress.responses()
    }

    /// Checks that a private node has done the work of recording the announces.
    fn assert_credited(&self) {
        let Some(&acknowledged) = self.population.uploaded().first() else { return };
        let credited = self.cluster.json("eu-1", "private user show 1")["totals"]["uploaded"].as_u64().unwrap();
        assert!(credited >= acknowledged, "{credited} of {acknowledged}");
    }

    /// Returns the CPU seconds of all threads of all nodes, once a running checkpoint has ended.
    fn cpu_seconds(&self) -> f64 {
        let total = || {
            self.nodes
                .iter()
                .map(|node| self.cluster.process(node).stat().unwrap())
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
            *announces += subject.load(ANNOUNCES_PER_ROUND, keep_alive);
        }
    }
    let costs = [0, 1].map(|at| (subjects[at].cpu_seconds() - before[at]) * 1e6 / announces[at] as f64);
    for subject in subjects {
        subject.assert_credited();
    }
    costs
}

/// Prints the figures of a public and a private cluster.
fn measure(name: &str, subjects: &[Subject; 2]) {
    for (keep_alive, kind) in [(true, "keep-alive"), (false, "a connection each")] {
        let [public, private] = compare(subjects, keep_alive);
        let ratio = private / public;
        println!("{name}, {kind}: CPU per announce: {private:.1} µs private, {public:.1} µs public, {ratio:.2} ×");
    }
    for subject in subjects {
        assert_eq!(subject.cluster.metrics("eu-1").records() as u32, PEERS);
    }
    let [public, private] = subjects;
    println!("{name}: requests shed: {} private, {} public", private.shed.take(), public.shed.take());
    let peak = private.nodes.iter().map(|node| private.cluster.peak_memory(node)).max().unwrap();
    println!("{name}: peak memory per peer and node: {} B", peak / u64::from(PEERS));
    for dir in ["accounts", "journal"] {
        let files = fs::read_dir(private.cluster.dir.path().join("eu-1").join(dir)).unwrap();
        let size: u64 = files.filter_map(|file| file.unwrap().metadata().ok()).map(|metadata| metadata.len()).sum();
        println!("{name}: {dir} per peer: {} B", size / u64::from(PEERS));
    }
}

pub fn run() {
    let mut subjects = [false, true].map(Subject::start);
    for subject in &subjects {
        subject.fill();
    }
    measure("one node", &subjects);
    for subject in &mut subjects {
        subject.add_node("eu-2");
    }
    measure("two nodes", &subjects);
}
