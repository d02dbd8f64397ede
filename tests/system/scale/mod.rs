//! Two nodes of one region with 30 million peers: idle cost, latency, and catch-up after a crash.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::{LISTEN_ON_LOOPBACK, Load};
use tidings_testkit::network::{Namespaces, Network};

/// Receives the load.
const FIRST: &str = "eu-1";
/// Also in region eu. It runs in a second namespace, whose interface counts its traffic.
const SECOND: &str = "us-1";
const NODES: [&str; 2] = [FIRST, SECOND];
const PARTITIONS: u64 = 256;
/// Announces per second of 30 million peers with the default interval.
const RATE: u64 = 16_666;
const DOWNTIME: Duration = Duration::from_secs(10);
const SYNC_TIMEOUT: Duration = Duration::from_secs(600);

/// Polls slowly, so that it adds no cost. Returns the time taken, or `None` after `timeout`.
fn time_until(timeout: Duration, condition: impl Fn() -> bool) -> Option<Duration> {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > timeout {
            return None;
        }
        sleep(Duration::from_millis(250));
    }
    Some(start.elapsed())
}

struct Region {
    cluster: Cluster,
    peers: u64,
    /// Bytes that the second node received for its join, which copies all peers.
    join_bytes: f64,
}

impl Region {
    /// Fills the first node, then lets the second join.
    fn filled(peers: u64, figures: &Figures) -> Self {
        let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
        let settings = ["node.region=eu", "cluster.seeds=[\"10.77.1.1:7071\"]", LISTEN_ON_LOOPBACK];
        let mut region = Self { cluster: Cluster::new(network, &settings), peers, join_bytes: 0.0 };
        region.start(FIRST);
        let start = Instant::now();
        let fill = region.load("--fill --duration 0s --numwant 0 --window 1").finish();
        figures.note(&format!("fill with {peers} peers"), format!("{:.0?}", start.elapsed()));
        figures.note(&format!("join with {peers} peers"), format!("{:.1?}", region.start(SECOND)));
        region.join_bytes = region.received_bytes();
        figures.note("received for that join", format!("{:.1} MB", region.join_bytes / 1e6));
        let stored = || NODES.map(|node| region.cluster.metric(node, "tidings_peers", &[]) as u64);
        let is_full = time_until(Duration::from_secs(60), || stored() == [peers; 2]).is_some();
        assert!(is_full, "the nodes have {:?} peers after {}", stored(), fill.json());
        region
    }

    /// Starts a node and returns the time until it holds all partitions.
    fn start(&mut self, node: &str) -> Duration {
        let data_dir = self.cluster.dir.path().join(node);
        self.cluster.start_node_with(node, &[format!("node.data_dir={}", data_dir.display())]);
        let is_in_sync = || self.cluster.try_status(node).is_some_and(|status| status["held"] == PARTITIONS);
        time_until(SYNC_TIMEOUT, is_in_sync).unwrap_or_else(|| panic!("{node} is not in sync"))
    }

    fn load(&self, args: &str) -> Load {
        let peers = self.peers;
        let swarms = self.peers * 15 / 100;
        let args = format!("--peers {peers} --swarms {swarms} --exponent 0.7 --sources 900 {args}");
        Load::local(&self.cluster, "eu", &args)
    }

    /// Returns the bytes that the first node has sent to the second.
    fn received_bytes(&self) -> f64 {
        self.cluster.process(FIRST).dev_status().unwrap()["up0"].sent_bytes as f64
    }

    fn mean(&self, value: impl Fn(&str) -> f64) -> f64 {
        (value(FIRST) + value(SECOND)) / 2.0
    }

    fn memory_per_peer(&self) -> f64 {
        self.mean(|node| self.cluster.metric(node, "process_resident_memory_bytes", &[])) / self.peers as f64
    }

    /// Returns the result of `call`, and the cores and written bytes per second of a node during it.
    fn usage_during<T>(&self, call: impl FnOnce() -> T) -> (T, [f64; 2]) {
        let totals = || {
            let ticks =
                self.mean(|node| self.cluster.process(node).stat().map(|it| it.utime + it.stime).unwrap() as f64);
            let written = self.mean(|node| self.cluster.process(node).io().unwrap().write_bytes as f64);
            [ticks / procfs::ticks_per_second() as f64, written]
        };
        let before = totals();
        let start = Instant::now();
        let result = call();
        let after = totals();
        let seconds = start.elapsed().as_secs_f64();
        (result, [0, 1].map(|at| (after[at] - before[at]) / seconds))
    }

    fn measure_idle(&self, figures: &Figures) {
        // Within one and a half snapshot intervals, the joined node has saved its peers.
        sleep(Duration::from_secs(choose(1, 45)));
        // Two snapshot intervals, and more than one round of comparisons.
        let ((), [cores, written]) = self.usage_during(|| sleep(Duration::from_secs(choose(2, 60))));
        let memory = self.memory_per_peer();
        figures.note("idle node", format!("{cores:.3} cores, {:.3} MB/s, {memory:.1} B per peer", written / 1e6));
    }

    /// Returns the p99 in milliseconds.
    fn measure_latency(&self, figures: &mut Figures) -> f64 {
        let args = format!("--mode open --rate {RATE} --duration {}s", choose(3, 45));
        let (report, [cores, written]) = self.usage_during(|| self.load(&args).finish());
        report.print_errors();
        println!("p99 of each second, in ms: {}", report.p99_timeline());
        let name = |figure| format!("{figure} with {} peers", self.peers);
        let millis = |column: &str| report.json()["load"]["requests"][column].as_f64().unwrap() / 1e3;
        let [p50, p99, max] = ["p50_us", "p99_us", "max_us"].map(millis);
        figures.note(&name("latency"), format!("p50 {p50:.2} ms, p99 {p99:.2} ms, max {max:.0} ms"));
        let written = written / 1e6;
        let memory = self.memory_per_peer();
        figures.note(&name("node under load"), format!("{cores:.2} cores, {written:.2} MB/s, {memory:.1} B per peer"));
        let failed = report.errors();
        let served = report.responses();
        figures.timing(&name("lost or failed"), format!("{failed} of {}", failed + served), 0, failed == 0);
        p99
    }

    fn measure_restart(&mut self, figures: &Figures) {
        let load = self.load(&format!("--mode open --rate {RATE} --duration 1h"));
        let quiet = self.received_bytes();
        time_until(SYNC_TIMEOUT, || self.received_bytes() > quiet + 5e6).expect("the load has not started");
        self.cluster.signal(SECOND, Signal::KILL);
        let before = self.received_bytes();
        sleep(DOWNTIME);
        figures.note("restart until in sync", format!("{:.1?}", self.start(SECOND)));
        // Includes hints and the ongoing load.
        figures.note("received until in sync", format!("{:.1} MB", (self.received_bytes() - before) / 1e6));
        sleep(Duration::from_secs(choose(1, 10)));
        load.interrupt();
        figures.note("records restored", self.cluster.metric(SECOND, "tidings_snapshot_restored_records_total", &[]));
    }

    /// A restarted node must pull what has changed, not all peers as for a join. Includes the repairs that follow.
    fn check_pulled_bytes(&self, figures: &mut Figures) {
        let pulled = self.cluster.metric(SECOND, "tidings_cluster_pulled_bytes_total", &[]);
        let value = format!("{:.1} MB", pulled / 1e6);
        let bound = format!("≤ 0.1 × {:.1} MB", self.join_bytes / 1e6);
        figures.timing("pulled after the restart", value, bound, pulled <= 0.1 * self.join_bytes);
    }

    fn check_convergence(&self, figures: &mut Figures) {
        let totals = |node| self.cluster.metrics(node).store_totals();
        let time = time_until(Duration::from_secs(90), || totals(FIRST) == totals(SECOND));
        let [bound, value] = NODES.map(|node| format!("{:?}", totals(node)));
        figures.check("restarted node's swarms, leechers, seeders, tombstones", value, bound, time.is_some());
    }
}

#[test]
#[ignore = "acceptance"]
fn cost_follows_change() {
    let peers = choose(200_000, 30_000_000);
    let mut figures = Figures::default();
    let baseline = Region::filled(peers / 100, &figures).measure_latency(&mut figures);
    let mut region = Region::filled(peers, &figures);
    region.measure_idle(&figures);
    let p99 = region.measure_latency(&mut figures);
    figures.timing("p99", format!("{p99:.2} ms"), format!("≤ 10 × {baseline:.2} ms"), p99 <= 10.0 * baseline);
    region.measure_restart(&figures);
    region.check_convergence(&mut figures);
    region.check_pulled_bytes(&mut figures);
    figures.assert_passed();
}
