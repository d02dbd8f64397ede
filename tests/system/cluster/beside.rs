//! Attacks beside the load of good clients, who must not notice them: their latency is compared with that before the attack, in
//! the same load.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use socket2::{Domain, Socket, Type};
use tidings_common::clock::{Clock, SystemClock};

use super::attacks::clients;
use super::backlog::fill;
use super::load::Load;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::wait::wait_until;

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
/// The memory that a node may use under attack, in bytes.
const MEMORY: u64 = 256 << 20;
/// The most by which the attack may raise the p99 of good clients.
const RISE: Duration = Duration::from_millis(5);

/// The load of good clients, and when the attack on them began, in milliseconds since the Unix epoch.
pub(super) struct Beside {
    load: Load,
    began: u64,
}

fn now_millis() -> u64 {
    SystemClock::start().now().wall_millis
}

impl Beside {
    /// Starts the load for clients of region eu, and returns once it has gone on for some seconds.
    pub(super) fn start(cluster: &Cluster, nodes: &[&str]) -> Self {
        let load = clients(cluster, nodes, choose(12, 40));
        sleep(Duration::from_secs(choose(1, 15)));
        Self { load, began: now_millis() }
    }

    /// Waits for the end of the load, and judges what its clients saw.
    pub(super) fn judge(self, figures: &mut Figures) {
        let ended = now_millis();
        let report = self.load.finish();
        report.judge(figures, 0);
        // The first seconds fill the nodes.
        let before = report.median_p99(3.0, report.second_of(self.began));
        let during = report.median_p99(report.second_of(self.began), report.second_of(ended));
        println!("p99 by second: {}", report.p99s());
        let (value, bound) = (format!("{during:.2?}, {before:.2?} without it"), format!("≤ {RISE:?} more"));
        figures.timing("p99 of good clients under attack, median second", value, bound, during <= before + RISE);
    }
}

/// Runs an attack on a cluster of three nodes until the given time.
fn attack(settings: &[&'static str], act: impl FnOnce(&mut Cluster, Instant, &mut Figures)) {
    attack_on(Cluster::start(&NODES, settings), act);
}

fn attack_on(mut cluster: Cluster, act: impl FnOnce(&mut Cluster, Instant, &mut Figures)) {
    let beside = Beside::start(&cluster, &NODES[..2]);
    let mut figures = Figures::default();
    act(&mut cluster, Instant::now() + Duration::from_secs(choose(4, 15)), &mut figures);
    beside.judge(&mut figures);
    cluster.wait_ready();
    for node in NODES {
        let peak = cluster.peak_memory(node);
        figures.row(&format!("peak memory of {node}"), format!("{} MiB", peak >> 20), "≤ 256 MiB", peak <= MEMORY);
    }
    figures.verdict();
}

/// A connection from an address of its own, as of a botnet.
pub(super) fn connect(target: SocketAddr, from: u16) -> Option<TcpStream> {
    let [high, low] = from.to_be_bytes();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 80, high, low.max(1)], 0)).into()).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.connect_timeout(&target.into(), Duration::from_secs(1)).ok()?;
    let stream = TcpStream::from(socket);
    stream.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    Some(stream)
}

#[test]
fn strangers_at_every_port() {
    attack(&[], |cluster, until, _| {
        let ops = SocketAddr::new(cluster.announce("eu-1").ip(), 7070);
        let ports = [cluster.link("eu-1"), cluster.announce("eu-1"), ops];
        let udp = UdpSocket::bind("127.80.200.1:0").unwrap();
        let mut random = StdRng::seed_from_u64(5);
        let mut open = Vec::new();
        for from in 0u16.. {
            if Instant::now() >= until {
                break;
            }
            let mut noise = vec![0; random.random_range(1..1400)];
            random.fill(&mut noise[..]);
            for port in [cluster.gossip("eu-1"), cluster.announce("eu-1")] {
                // The kernel may have no room for it, so that it is lost.
                let _ = udp.send_to(&noise, port);
            }
            if let Some(mut stream) = connect(ports[usize::from(from % 3)], from) {
                // Some send nonsense, some nothing; some are closed again below.
                let _ = if from % 2 == 0 { stream.write_all(&noise) } else { Ok(()) };
                open.push(stream);
            }
            if open.len() > 900 {
                open.swap_remove(random.random_range(0..900));
            }
            sleep(Duration::from_millis(2));
        }
        println!("{} connections of strangers open at the end", open.len());
    });
}

#[test]
fn one_greedy_address() {
    const CAP: u64 = 1_000;
    const GOOD: u64 = 2_000;
    attack(&["limits.peers_per_host=1000", "limits.swarm_peers_per_host=500"], |cluster, until, figures| {
        let target = cluster.announce("eu-1");
        let socket = UdpSocket::bind((Ipv4Addr::new(127, 77, 0, 1), 0)).unwrap();
        socket.connect(target).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let mut reply = [0; 2048];
        socket.send(&[&0x417_2710_1980_u64.to_be_bytes()[..], &[0; 4], &[7; 4]].concat()).unwrap();
        assert_eq!(socket.recv(&mut reply).unwrap(), 16);
        let id: [u8; 8] = reply[8..16].try_into().unwrap();
        socket.set_nonblocking(true).unwrap();
        let (mut sent, mut answered) = (0u32, 0);
        while Instant::now() < until {
            for _ in 0..10 {
                sent += 1;
                // BEP 15: each datagram announces a new seeder, with another port, to one of 300 swarms.
                let mut request = [&id[..], &[0, 0, 0, 1], &sent.to_be_bytes()].concat();
                request.extend([0xee; 16].iter().chain(&(sent % 300).to_be_bytes()));
                request.extend([0x2d; 16].iter().chain(&sent.to_be_bytes()));
                request.extend([0; 24].iter().chain(&2u32.to_be_bytes()).chain(&[0; 8]).chain(&[0; 4]));
                request.extend((1 + (sent / 300 % 60_000) as u16).to_be_bytes());
                let _ = socket.send(&request);
            }
            while socket.recv(&mut reply).is_ok() {
                answered += 1;
            }
            sleep(Duration::from_millis(2));
        }
        println!("the greedy address sent {sent} announces, {answered} were answered");
        let sum = |name: &str| ["eu-1", "eu-2"].map(|node| cluster.metric(node, name, &[])).iter().sum::<f64>();
        let refused = sum("tidings_host_peers_refused_total");
        figures.row("peers of the greedy address refused", refused, "≥ 1000", refused >= 1000.0);
        // Each node caps the peers that it owns, and both store every peer. The same factor is ample for good clients.
        let (stored, bound) = (sum("tidings_peers"), 4 * (CAP + GOOD));
        figures.row("peers on both nodes", stored, format!("≤ {bound}"), stored <= bound as f64);
    });
}

#[test]
fn strangers_at_the_operations_port() {
    attack(&[], |cluster, until, figures| {
        let ops = SocketAddr::new(cluster.announce("eu-1").ip(), 7070);
        let long = format!("GET /metrics HTTP/1.1\r\nhost: a\r\nx: {}\r\n\r\n", "a".repeat(64 << 10));
        let hostile = [
            ("GET /metrics HTTP/1.1\r\nhost: evil.example\r\n\r\n", " 421 "),
            ("POST /api/v1/leave HTTP/1.1\r\nhost: a\r\norigin: http://evil.example\r\n\r\n", " 403 "),
            (&long, " 431 "),
        ];
        for (request, status) in hostile {
            let mut stream = connect(ops, 0x1000).unwrap();
            // The node may refuse before it has read everything.
            let _ = stream.write_all(request.as_bytes());
            stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            let mut reply = [0; 64];
            let read = stream.read(&mut reply).unwrap_or_default();
            let reply = String::from_utf8_lossy(&reply[..read]).into_owned();
            figures.row(
                &format!("a hostile request gets{status}"),
                reply.get(9..12).unwrap_or("-"),
                status.trim(),
                reply.contains(status),
            );
        }
        // Event streams that are not read, and request heads that never end.
        let mut open = Vec::new();
        for from in (0..).take_while(|_| Instant::now() < until) {
            if open.len() < 1_000
                && let Some(mut stream) = connect(ops, 0x2000 + from)
            {
                let head = if from % 2 == 0 { "GET /console/live/ HTTP/1.1\r\nhost: a\r\n\r\n" } else { "GET /" };
                let _ = stream.write_all(head.as_bytes());
                open.push(stream);
            }
            sleep(Duration::from_millis(2));
        }
        println!("{} streams and half requests at the end", open.len());
        drop(open);
        wait_until("operations answer again", || {
            http::send(ops, "GET /healthz", "").is_ok_and(|reply| reply.status == 200)
        });
    });
}

#[test]
fn slow_http() {
    attack(&[], |cluster, until, figures| {
        let target = cluster.announce("eu-1");
        let mut slow: Vec<TcpStream> = (0..300).filter_map(|from| connect(target, 0x4000 + from)).collect();
        // And as many from one address.
        slow.extend((0..300).filter_map(|_| TcpStream::connect(target).ok()));
        let line = b"GET /announce?info_hash=";
        let (mut failed, mut asked) = (0, 0);
        for byte in line.iter().chain(std::iter::repeat(&b'a')) {
            if Instant::now() >= until {
                break;
            }
            slow.retain_mut(|stream| stream.write_all(&[*byte]).is_ok());
            asked += 1;
            let query = "GET /announce?info_hash=aaaaaaaaaaaaaaaaaaaa&peer_id=bbbbbbbbbbbbbbbbbbbb&port=1&left=0";
            let reply = http::send(target, query, "");
            failed += u64::from(!reply.is_ok_and(|reply| reply.contains(b"8:interval")));
            sleep(Duration::from_millis(100));
        }
        println!("{} slow connections are left after {asked} bytes", slow.len());
        figures.none("HTTP announces without an answer beside slow ones", failed);
    });
}

#[test]
fn unread_full_scrapes() {
    let cluster = Cluster::start(&NODES, &["announce.full_scrape=true"]);
    // At full scale, a list of all info hashes for each scrape would take 600 MB.
    fill(&cluster, "eu-1", choose(1_000, 200_000));
    attack_on(cluster, |cluster, until, _| {
        let mut unread = Vec::new();
        for from in 0..choose(40, 150) {
            let Some(mut stream) = connect(cluster.announce("eu-1"), 0x6000 + from) else { continue };
            let _ = stream.write_all(b"GET /scrape HTTP/1.1\r\nhost: a\r\n\r\n");
            unread.push(stream);
        }
        sleep(until.saturating_duration_since(Instant::now()));
        let read = |stream: &mut TcpStream| {
            stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            stream.read(&mut [0; 64]).is_ok_and(|length| length > 0)
        };
        println!("{} of {} were answered", unread.iter_mut().map(read).filter(|read| *read).count(), unread.len());
    });
}

#[test]
fn a_wrong_node_that_keeps_trying() {
    attack(&[], |cluster, until, figures| {
        let keys = format!("cluster.keys=\"{}\"", cluster.dir.path().join("keys/eu-9").display());
        let mut tries = 0;
        while tries == 0 || Instant::now() < until {
            let (status, log) = cluster.run_to_end("eu-9", &[keys.clone(), "cluster.partitions=128".into()]);
            assert_eq!(status.code(), Some(1), "{log}");
            tries += 1;
        }
        let members = cluster.status("eu-1")["members"].as_array().unwrap().len();
        figures.row("members after it has tried", format!("{members}, {tries} times"), 3, members == NODES.len());
    });
}
