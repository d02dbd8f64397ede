//! Attacks under load. Well-behaved clients must see no errors, and their latency must stay near its baseline.

use std::io::Write;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidings_testkit::clock::now_millis;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::cluster::private::info_hash;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::hostile::Forge;
use tidings_testkit::http::{self, Connection};
use tidings_testkit::load::{Load, fill};
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{WAIT_TIMEOUT, wait_until};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
/// Maximum resident memory of a node under attack.
const MAX_MEMORY_BYTES: u64 = 256 << 20;
/// Maximum increase of the clients' p99 during an attack.
const MAX_P99_INCREASE: Duration = Duration::from_millis(5);
/// For attacks with datagrams. The clients alone are too few for the 7 ms pause that batches requests, so any further
/// traffic would start it, and hide the delay that is due to the attack.
const NO_PAUSE: &str = "announce.batch_delay=0s";

/// A background load that measures the effect of an attack on well-behaved clients.
pub(super) struct ClientMonitor {
    load: Load,
    attack_start_millis: u64,
}

impl ClientMonitor {
    /// Starts the load and returns once it has recorded a baseline.
    pub(super) fn start(cluster: &Cluster, nodes: &[&str]) -> Self {
        let load = Load::background(cluster, nodes, choose(MAX_LOAD_SECS, 45));
        cluster.wait_for_peers(nodes[0], 20);
        sleep(Duration::from_secs(choose(3, 15)));
        Self { load, attack_start_millis: now_millis() }
    }

    /// Ends the load and checks its safety and its latency during the attack.
    pub(super) fn check(self, figures: &mut Figures) {
        let attack_end_millis = now_millis();
        let report = self.load.end();
        report.check(figures, 0);
        let [start, end] = [self.attack_start_millis, attack_end_millis].map(|millis| report.offset_secs(millis));
        // The first seconds are a warm-up.
        let baseline = report.median_p99(choose(1.0, 3.0), start);
        // Rounded outwards, so that a short attack has a sample too.
        let during = report.median_p99(start.floor(), end.ceil());
        println!("baseline p99 {baseline:.2?}; p99 by second: {}", report.p99_timeline());
        figures.within("median per-second p99 under attack", during, baseline + MAX_P99_INCREASE);
    }
}

pub(super) fn check_peak_memory(figures: &mut Figures, cluster: &Cluster, nodes: &[&str]) {
    for node in nodes {
        let peak = cluster.peak_memory(node);
        let value = format!("{} MiB", peak >> 20);
        let bound = format!("≤ {} MiB", MAX_MEMORY_BYTES >> 20);
        figures.check(&format!("peak memory of {node}"), value, bound, peak <= MAX_MEMORY_BYTES);
    }
}

/// Starts a three-node cluster and calls `act`, which attacks it until the given deadline.
fn attack(settings: &[&'static str], act: impl FnOnce(&mut Cluster, Instant, &mut Figures)) {
    attack_on(Cluster::start(&NODES, settings), act);
}

fn attack_on(mut cluster: Cluster, act: impl FnOnce(&mut Cluster, Instant, &mut Figures)) {
    let monitor = ClientMonitor::start(&cluster, &NODES[..2]);
    let mut figures = Figures::default();
    act(&mut cluster, Instant::now() + Duration::from_secs(choose(4, 15)), &mut figures);
    monitor.check(&mut figures);
    cluster.wait_ready();
    check_peak_memory(&mut figures, &cluster, &NODES);
    figures.assert_passed();
}

/// Connects from a source address derived from `from`, to simulate a botnet.
pub(super) fn connect(target: SocketAddr, from: u16) -> Option<TcpStream> {
    let [high, low] = from.to_be_bytes();
    let stream =
        Route::to(target).source([127, 80, high, low.max(1)]).timeout(Duration::from_secs(1)).slow_reader().ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    Some(stream)
}

#[test]
#[ignore = "slow"]
fn tolerates_noise_on_all_ports() {
    attack(&[NO_PAUSE], |cluster, deadline, _| {
        let admin = cluster.admin("eu-1");
        let ports = [cluster.rpc("eu-1"), cluster.announce("eu-1"), admin];
        let udp = UdpSocket::bind("127.80.200.1:0").unwrap();
        let mut forge = Forge::new(5);
        let mut open = Vec::new();
        for from in (0u16..).take_while(|_| Instant::now() < deadline) {
            let noise = forge.some_noise(1400);
            for port in [cluster.gossip("eu-1"), cluster.announce("eu-1")] {
                // The socket buffer may be full.
                let _ = udp.send_to(&noise, port);
            }
            if let Some(mut stream) = connect(ports[usize::from(from % 3)], from) {
                // Half of the connections send noise, and the rest stay silent.
                let _ = if from % 2 == 0 { stream.write_all(&noise) } else { Ok(()) };
                open.push(stream);
            }
            if open.len() > 900 {
                open.swap_remove(forge.rng.random_range(0..900));
            }
            sleep(Duration::from_millis(2));
        }
        assert!(!open.is_empty(), "the attack opened no connection");
        println!("{} attack connections at the end", open.len());
    });
}

#[test]
#[ignore = "slow"]
fn limits_peers_from_one_host() {
    const MAX_HOST_PEERS: u64 = 1_000;
    const BACKGROUND_PEERS: u64 = 2_000;
    let settings = [NO_PAUSE, "limits.max_peers_per_host=1000", "limits.max_swarm_peers_per_host=500"];
    attack(&settings, |cluster, deadline, figures| {
        let client = Client::from_address(cluster.announce("eu-1"), [127, 77, 0, 1]);
        client.socket.set_nonblocking(true).unwrap();
        let mut sent = 0u32;
        let mut replies = 0;
        while Instant::now() < deadline {
            for _ in 0..10 {
                sent += 1;
                // Each datagram announces a new seeder, with another port, to one of 300 swarms.
                let port = 1 + (sent / 300 % 60_000) as u16;
                client.send(&Announce { info_hash: info_hash(sent % 300), left: 0, num_want: 0, ..leecher(port) });
            }
            while client.socket.recv(&mut [0; 2048]).is_ok() {
                replies += 1;
            }
            sleep(Duration::from_millis(2));
        }
        println!("the attacker sent {sent} announces and received {replies} replies");
        let sum = |name: &str| ["eu-1", "eu-2"].map(|node| cluster.metric(node, name, &[])).iter().sum::<f64>();
        let rejected = sum("tidings_host_peers_rejected_total");
        figures.check("attacker peers rejected", rejected, "≥ 1000", rejected >= 1000.0);
        // Each of the two nodes applies the limit to the peers that it owns, and both store every peer.
        let stored = sum("tidings_peers");
        let bound = 2 * (2 * MAX_HOST_PEERS + BACKGROUND_PEERS);
        figures.check("peers on both nodes", stored, format!("≤ {bound}"), stored <= bound as f64);
    });
}

#[test]
#[ignore = "slow"]
fn tolerates_admin_api_abuse() {
    attack(&[], |cluster, deadline, figures| {
        let admin = cluster.admin("eu-1");
        let long = format!("GET /metrics HTTP/1.1\r\nhost: a\r\nx: {}\r\n\r\n", "a".repeat(64 << 10));
        let invalid = [
            ("foreign host", "GET /metrics HTTP/1.1\r\nhost: evil.example\r\n\r\n", "421"),
            ("foreign origin", "POST /api/v1/leave HTTP/1.1\r\nhost: a\r\norigin: http://evil.example\r\n\r\n", "403"),
            ("oversized header", &long, "431"),
        ];
        for (name, request, expected) in invalid {
            let mut stream = connect(admin, 0x1000).unwrap();
            // The node may reject the request before reading all of it.
            let _ = stream.write_all(request.as_bytes());
            let status = Connection::over(stream).reply().status.to_string();
            figures.check(&format!("status for {name}"), &status, expected, status == expected);
        }
        // Unread event streams and incomplete requests.
        let mut open = Vec::new();
        for from in (0..).take_while(|_| Instant::now() < deadline) {
            if open.len() < 1_000
                && let Some(mut stream) = connect(admin, 0x2000 + from)
            {
                let head = if from % 2 == 0 { "GET /console/live/ HTTP/1.1\r\nhost: a\r\n\r\n" } else { "GET /" };
                let _ = stream.write_all(head.as_bytes());
                open.push(stream);
            }
            sleep(Duration::from_millis(2));
        }
        assert!(!open.is_empty(), "the attack opened no connection");
        println!("{} streams and incomplete requests at the end", open.len());
        drop(open);
        wait_until("the admin API recovers", || http::is_ok(admin, "/healthz"));
    });
}

#[test]
#[ignore = "slow"]
fn tolerates_unread_full_scrapes() {
    let cluster = Cluster::start(&NODES, &["announce.full_scrape=true"]);
    // At full scale, a separate list of info hashes per scrape would take 600 MB.
    fill(&cluster, "eu-1", choose(1_000, 200_000));
    attack_on(cluster, |cluster, deadline, _| {
        let mut unread = Vec::new();
        for from in 0..choose(40, 150) {
            let mut stream = connect(cluster.announce("eu-1"), 0x6000 + from).unwrap();
            stream.write_all(http::request("/scrape", "").as_bytes()).unwrap();
            unread.push(stream);
        }
        // Every scrape gets data or a failure reason. Peeking leaves the response unread.
        for stream in &unread {
            stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            assert_eq!(stream.peek(&mut [0]).unwrap(), 1, "closed without a response");
        }
        sleep(deadline.saturating_duration_since(Instant::now()));
    });
}

#[test]
#[ignore = "slow"]
fn tolerates_misconfigured_node_in_restart_loop() {
    attack(&[], |cluster, deadline, figures| {
        let keys = format!("cluster.keys_dir=\"{}\"", cluster.dir.path().join("keys/eu-9").display());
        let mut attempts = 0;
        while attempts == 0 || Instant::now() < deadline {
            let (status, log) = cluster.run_until_exit("eu-9", &[keys.clone(), "cluster.partitions=128".into()]);
            assert_eq!(status.code(), Some(1), "{log}");
            attempts += 1;
        }
        let members = cluster.status("eu-1")["members"].as_array().unwrap().len();
        figures.check(&format!("members after {attempts} join attempts"), members, NODES.len(), members == NODES.len());
    });
}
