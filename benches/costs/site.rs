//! The cost of a UNIT3D site at a steady request rate.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use procfs::process::Process;
use tidings_load::{Arrivals, LoadTest, Population, Progress, Spec};
use tidings_testkit::database::{Database, mysqld};
use tidings_testkit::network::Network;
use tidings_testkit::pinned::SERVER_CORE;
use tidings_testkit::site::{Site, passkey};

use crate::private;
use crate::processes::{pin, require};

const USERS: u32 = 20_000;
const TORRENTS: u32 = 100_000;
const PEERS: u32 = 36_000;
const ANNOUNCES_PER_SECOND: u32 = 1_000;
const TURNS: u64 = 5;
const TURN: Duration = Duration::from_secs(30);
/// Longer than the default `unit3d.flush_interval`.
const FLUSH: Duration = Duration::from_secs(4);

/// Checks for a database server and its client.
pub fn prepare() -> Result<()> {
    let remedy = "run tests/setup as root, and add /usr/sbin to PATH";
    if let Some(path) = mysqld() {
        ensure!(
            path.is_file(),
            "TEST_MYSQLD is not a file: `tests/setup sites` installs target/tools/mysql/bin/mysqld"
        );
    } else {
        require("mariadbd", remedy)?;
        require("mariadb-install-db", remedy)?;
    }
    require("mariadb", remedy)
}

fn cpu_seconds(pid: u32) -> f64 {
    let stat = Process::new(pid.cast_signed()).unwrap().stat().unwrap();
    (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}

/// The node runs on one core, and the database on the other, beside the load.
pub fn run() {
    let network = Network::loopback();
    let db = Database::create(&network, USERS, TORRENTS);
    let [url, key] = db.settings(db.addr);
    let site = Site::start(network, &["eu-1"], &[&url, &key, "announce.threads=1"]);
    site.wait_for_access("eu-1", &passkey(USERS), TORRENTS);
    pin(site.pid("eu-1"), SERVER_CORE);

    let spec = Spec { connect_each: true, ..private::spec(&site, Some(USERS), PEERS) };
    let population = Population::new(&spec);
    LoadTest::new(&spec, &population).unwrap().fill(&Progress::default()).unwrap();
    db.wait_for("SELECT COUNT(*) FROM peers", &PEERS.to_string());

    let mut announces = 0;
    let mut node_seconds = 0.0;
    let mut database_seconds = 0.0;
    for turn in 0..TURNS {
        let spec = Spec { open: Some((ANNOUNCES_PER_SECOND, Arrivals::Poisson)), seed: turn, ..spec.clone() };
        let progress = Progress::default();
        let node_before = cpu_seconds(site.pid("eu-1"));
        let database_before = cpu_seconds(db.pid());
        let report = LoadTest::new(&spec, &population).unwrap().load(TURN, &progress).unwrap();
        assert_eq!(report.stats.errors.count + report.stats.malformed.count, 0, "{:?}", report.stats.errors);
        announces += progress.responses();
        sleep(FLUSH);
        node_seconds += cpu_seconds(site.pid("eu-1")) - node_before;
        database_seconds += cpu_seconds(db.pid()) - database_before;
        // The figure is valid only if the database has credited every announce.
        let acknowledged: u64 = population.uploaded().iter().sum();
        db.wait_for("SELECT SUM(uploaded) FROM users", &acknowledged.to_string());
    }

    println!("{announces} announces; database: {}", db.sql("SELECT VERSION()"));
    println!("CPU of the node per announce: {:.0} µs", node_seconds * 1e6 / announces as f64);
    println!("CPU of the database per announce: {:.0} µs", database_seconds * 1e6 / announces as f64);
    println!("peak memory of the node: {:.0} MiB", site.peak_memory("eu-1") as f64 / f64::from(1 << 20));
}
