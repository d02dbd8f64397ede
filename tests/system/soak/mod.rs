//! One hour in three distant regions, with five million peers, churn, a crash, a network partition and a join.
//!
//! Samples, logs and a plot are written to `target/acceptance/soak`. The quick form runs twenty times as fast, with a
//! shorter interval and TTL. `SOAK_PEERS` and `SOAK_SECONDS` select other sizes.

mod plot;
mod samples;

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::env_number;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::network::{Network, REGIONS};
use tidings_testkit::traffic::{Activity, Audit, Population, Schedule};

use self::samples::{Samples, scrape};

/// No region has more than two nodes, so each node holds every partition.
const NODES: [&str; 5] = ["eu-1", "eu-2", "us-1", "us-2", "ap-1"];
const ENTRY_NODES: [&str; 3] = ["eu-2", "us-1", "ap-1"];
const CRASHING: &str = "eu-1";
const JOINING: &str = "us-2";
/// Regions and their round trip in milliseconds.
const PATHS: [(&str, &str, u64); 3] = [("eu", "us", 80), ("us", "ap", 160), ("eu", "ap", 280)];

#[derive(Clone, Copy, Debug)]
enum Event {
    Kill,
    Restart,
    Cut,
    Heal,
    Join,
}

/// By minute. All fall into the last announce interval, so that no later announce replaces a lost one.
const EVENTS: [(f64, Event); 5] =
    [(30.5, Event::Kill), (31.0, Event::Restart), (33.0, Event::Cut), (38.0, Event::Heal), (40.0, Event::Join)];

/// Converts minutes of the full run to the time that they take in this one.
fn minutes(minutes: f64) -> Duration {
    Duration::from_secs_f64(env_number("SOAK_SECONDS", choose(180, 3600)) as f64 * minutes / 60.0)
}

fn start_node(cluster: &mut Cluster, node: &str) {
    cluster.start_node_with(node, &[format!("node.data_dir={}", cluster.dir.path().join(node).display())]);
}

fn start_cluster(schedule: &Schedule) -> Cluster {
    let paths = PATHS.map(|(a, b, millis)| (a, b, Wan::round_trip_millis(millis).loss_percent(0.1)));
    let settings: [&str; 3] = [
        // At full scale, the intervals are the defaults. The TTL is shorter, so that peers expire within the hour.
        &format!("announce.interval={}s", schedule.interval.as_secs()),
        &format!("announce.min_interval={}s", schedule.interval.as_secs() / 2),
        &format!("announce.peer_ttl={}s", schedule.ttl.as_secs()),
    ];
    let mut cluster = Cluster::new(Network::wan(&paths), &settings);
    for node in NODES.iter().filter(|node| **node != JOINING) {
        start_node(&mut cluster, node);
    }
    cluster.wait_ready();
    cluster
}

fn apply(cluster: &mut Cluster, event: Event) {
    match event {
        Event::Kill => cluster.signal(CRASHING, Signal::KILL),
        Event::Restart => start_node(cluster, CRASHING),
        Event::Cut => cluster.network.namespaces().isolate("ap"),
        Event::Heal => cluster.network.namespaces().heal(),
        Event::Join => start_node(cluster, JOINING),
    }
}

/// Waits for all nodes to meet a condition, and returns how many do not.
fn wait_for_all(condition: impl Fn(&str) -> bool) -> u64 {
    let deadline = Instant::now() + Duration::from_secs(25);
    loop {
        sleep(Duration::from_secs(2));
        let pending = NODES.iter().filter(|node| !condition(node)).count() as u64;
        if pending == 0 || Instant::now() > deadline {
            return pending;
        }
    }
}

/// Disconnects all nodes from each other, so that each serves its own copy and none can be repaired any more.
fn separate_nodes(cluster: &Cluster) {
    for region in REGIONS {
        for rule in ["-A INPUT -p tcp --dport 7072 -j DROP", "-A INPUT -p udp --dport 7071 -j DROP"] {
            cluster.network.namespaces().iptables(region, &Vec::from_iter(rule.split(' ')));
        }
    }
}

/// Tombstones and vanished peers accumulate for one TTL, or 45 minutes. Until then, memory may grow with the number of
/// records, and by the part of each fault's backlog that is not returned. The manual's sizing allows for that.
/// From then on, it must be flat.
fn check_memory(figures: &mut Figures, samples: &Samples, node: &str) {
    let [full, last] =
        [44.0..47.0, 57.0..60.0].map(|window| samples.median(node, window, |it| it.resident_bytes / 1e6));
    let name = format!("{node}: memory at minutes 45 and 60");
    let value = format!("{full:.0} and {last:.0} MB");
    figures.timing(&name, value, "≤ 5 % growth", last <= 1.05 * full);
    if node != JOINING {
        let [early, full] =
            [8.0..11.0, 44.0..47.0].map(|window| samples.median(node, window, |it| it.resident_bytes / it.records));
        let name = format!("{node}: memory per record at minutes 10 and 45");
        figures.timing(&name, format!("{early:.1} and {full:.1} B"), "≤ 45 % growth", full <= 1.45 * early);
    }
}

/// `excused` announces may have died with the killed node.
fn check_copies(figures: &mut Figures, cluster: &Cluster, population: &Population, excused: u64) {
    let is_zero = |node: &str, metric| scrape(cluster, node).is_some_and(|it| it.sum(metric, &[]) == 0.0);
    let unsettled = wait_for_all(|node| cluster.is_ready(node) && is_zero(node, "tidings_replication_queue_bytes"));
    figures.zero("nodes with unfinished handoffs or queued changes", unsettled);
    separate_nodes(cluster);
    let connected =
        wait_for_all(|node| is_zero(node, "tidings_cluster_node_alive") && is_zero(node, "tidings_rpc_link_up"));
    figures.zero("nodes still connected during the audit", connected);
    let start = Instant::now();
    for (node, audit) in NODES.iter().zip(population.audit(cluster, &NODES)) {
        let Audit { unread_swarms, expected, expired, missing, surplus, miscounted } = audit;
        let value = format!(
            "{missing} of {expected} peers missing, {surplus} surplus after {expired} expired, \
             {miscounted} swarms miscounted, {unread_swarms} unread"
        );
        let lost = missing + surplus;
        let passed = unread_swarms == 0 && lost <= excused && miscounted <= lost && expected > 0 && expired > 0;
        figures.check(&format!("{node}: copy"), value, "equal to the acknowledged announces", passed);
    }
    figures.note("audit", format!("{:.0?}", start.elapsed()));
}

#[test]
#[ignore = "acceptance"]
fn copies_stay_equal_for_an_hour() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("acceptance").join("soak");
    fs::create_dir_all(&dir).unwrap();
    let peers = env_number("SOAK_PEERS", choose(60_000, 5_000_000)) as usize;
    let schedule =
        Schedule { peers, fill: minutes(4.0), interval: minutes(30.0), ttl: minutes(45.0), end: minutes(60.0) };
    let mut cluster = start_cluster(&schedule);
    let mut samples = Samples::create(&dir.join("samples.csv"));
    let start = Instant::now();
    let mut population = Population::new(&cluster, &ENTRY_NODES, schedule, start);
    let clients = std::thread::spawn(move || (population.run(), population));

    let minute = || start.elapsed().div_duration_f64(minutes(1.0));
    let mut events = Vec::new();
    while !clients.is_finished() {
        if let Some(&(_, event)) = EVENTS.get(events.len()).filter(|(due, _)| *due <= minute()) {
            println!("minute {:.1}: {event:?}", minute());
            events.push((minute(), event));
            apply(&mut cluster, event);
        }
        for node in NODES {
            samples.take(&cluster, node, minute());
        }
        sleep(choose(Duration::from_secs(1), Duration::from_secs(5)));
    }
    fs::write(dir.join("soak.svg"), plot::render(&samples, &events)).unwrap();
    for node in NODES {
        fs::write(dir.join(format!("{node}.log")), cluster.log(node)).unwrap();
    }
    let (Activity { announces, retries, unacknowledged, progress }, population) = clients.join().unwrap();

    let mut figures = Figures::default();
    let value = format!("{announces}, {:.1} % of the schedule, {retries} retries", 100.0 * progress);
    figures.check("announces", value, "≥ 99 %", progress >= 0.99);
    figures.zero("announces never acknowledged", unacknowledged);
    for node in NODES {
        check_memory(&mut figures, &samples, node);
        figures.note(&format!("{node}: last ten minutes"), samples.summary(node, 50.0..60.0));
    }
    let per_node = peers as u64 / schedule.interval.as_secs() / NODES.len() as u64;
    check_copies(&mut figures, &cluster, &population, tidings_testkit::load_report::excused_losses(per_node));
    figures.assert_passed();
}
