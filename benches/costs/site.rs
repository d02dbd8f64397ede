//! The cost of a UNIT3D site at a steady request rate, relative to an earlier commit.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use procfs::process::Process;
use tidings_load::{Arrivals, LoadTest, Population, Progress, Spec};
use tidings_protocol::InfoHash;
use tidings_testkit::binary::binary;
use tidings_testkit::comparison::pin_to_core;
use tidings_testkit::figures::{Figures, choose, cores};
use tidings_testkit::network::Network;

use super::database::Database;
use super::{Site, cost, info_hash, passkey};

const USERS: u32 = 20_000;
const TORRENTS: u32 = 100_000;
const PEERS: u32 = 36_000;
const ANNOUNCES_PER_SECOND: u32 = 1_000;
const TURN: Duration = Duration::from_secs(30);
/// Longer than the default `unit3d.flush_interval`.
const FLUSH: Duration = Duration::from_secs(4);

struct Subject {
    site: Site,
    db: Database,
    spec: Spec,
    population: Population,
    cost: Cost,
}

#[derive(Default)]
struct Cost {
    announces: u64,
    node_seconds: f64,
    database_seconds: f64,
}

impl Cost {
    fn micros_per_announce(&self, seconds: f64) -> f64 {
        seconds * 1e6 / self.announces as f64
    }
}

impl Subject {
    /// The node runs on one core, and the database on the other, beside the load.
    fn start(binary: PathBuf) -> Self {
        let network = Network::loopback();
        let db = Database::create(&network, USERS, TORRENTS);
        // The earlier commit can log in to MySQL only over TLS.
        let [url, key] = db.settings_with_ssl_mode(db.addr, "preferred");
        let mut site = Site::start(network, &[], &[&url, &key, "announce.threads=1"]);
        site.binary = binary;
        site.launch("eu-1", &[]);
        site.wait_ready();
        site.wait_for_access("eu-1", &passkey(USERS), TORRENTS);
        if let Some(core) = cores()[0] {
            let pin = ["-a", "-p", "-c", &core.to_string(), &site.pid("eu-1").to_string()];
            assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
        }

        let spec = cost::spec(&site, true, PEERS);
        let members = tidings_load::Site {
            passkeys: (1..=USERS).map(passkey).collect(),
            info_hashes: (1..=spec.swarms).map(info_hash).map(InfoHash).collect(),
        };
        let spec = Spec { site: Some(Arc::new(members)), connect_each: true, ..spec };
        let population = Population::new(&spec);
        LoadTest::new(&spec, &population).unwrap().fill(&Progress::default()).unwrap();
        db.wait_for("SELECT COUNT(*) FROM peers", &PEERS.to_string());
        let spec = Spec { open: Some((ANNOUNCES_PER_SECOND, Arrivals::Poisson)), ..spec };
        Self { site, db, spec, population, cost: Cost::default() }
    }

    /// Sends announces, and waits until the database has their credit.
    fn take_turn(&mut self, turn: u64) {
        let spec = Spec { seed: turn, ..self.spec.clone() };
        let progress = Progress::default();
        let [node_before, database_before] = self.cpu_seconds();
        let report = LoadTest::new(&spec, &self.population).unwrap().load(TURN, &progress).unwrap();
        assert_eq!(report.stats.errors.count + report.stats.malformed.count, 0, "{:?}", report.stats.errors);
        self.cost.announces += progress.responses();
        sleep(FLUSH);
        let [node, database] = self.cpu_seconds();
        self.cost.node_seconds += node - node_before;
        self.cost.database_seconds += database - database_before;
        let acknowledged: u64 = self.population.uploaded().iter().sum();
        self.db.wait_for("SELECT SUM(uploaded) FROM users", &acknowledged.to_string());
    }

    /// Returns the CPU seconds of the node and of the database.
    fn cpu_seconds(&self) -> [f64; 2] {
        [self.site.pid("eu-1"), self.db.pid()].map(|pid| {
            let stat = Process::new(pid.cast_signed()).unwrap().stat().unwrap();
            (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
        })
    }
}

#[test]
#[ignore = "acceptance"]
fn site_costs_less_than_with_the_earlier_ledger() {
    let earlier = std::env::var_os("BEFORE_OUTCOMES_BINARY").expect("tests/acceptance sets BEFORE_OUTCOMES_BINARY");
    pin_to_core(cores()[1]);
    let mut subjects = [earlier.into(), binary()].map(Subject::start);
    for turn in 0..choose(1, 5) {
        for subject in &mut subjects {
            subject.take_turn(turn);
        }
    }

    let mut figures = Figures::default();
    figures.note("announces, before and now", format!("{:?}", subjects.each_ref().map(|it| it.cost.announces)));
    let mut compare = |name: &str, unit: &str, bound: f64, measure: fn(&Subject) -> f64| {
        let [before, now] = subjects.each_ref().map(measure);
        let value = format!("{:.2} × ({now:.0} {unit} against {before:.0} {unit})", now / before);
        figures.timing(name, value, format!("≤ {bound} ×"), now <= bound * before);
    };
    compare("CPU per announce", "µs", 0.7, |it| it.cost.micros_per_announce(it.cost.node_seconds));
    compare("database CPU per announce", "µs", 0.6, |it| it.cost.micros_per_announce(it.cost.database_seconds));
    compare("peak memory", "MiB", 0.6, |it| it.site.peak_memory("eu-1") as f64 / f64::from(1 << 20));
    figures.assert_passed();
}
