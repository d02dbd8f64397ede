//! A UDP flood far above a node's capacity, from thousands of addresses.
//!
//! A full receive buffer drops datagrams indiscriminately, so the node alone cannot protect its clients. This tests the
//! nftables rules that do.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use socket2::{Domain, Protocol, Socket, Type};
use tidings_testkit::binary::command;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load_report::Report;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, Client, be32, head, leecher};

use super::throttle::Throttle;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-configs/nftables.conf");
const CLIENTS: u64 = 1000;
/// Rate from attackers with valid connection ids, as a multiple of the node's capacity.
const ATTACK_FACTOR: f64 = 10.0;
/// Additional rate from spoofed addresses, as a multiple of the node's capacity.
const SPOOFED_FACTOR: f64 = 0.5;
/// Clients may use a connection id for a minute (BEP 15).
const RECONNECT_INTERVAL: Duration = Duration::from_secs(45);
/// Time for the rules to identify the attackers and for the receive buffer to drain.
const DETECTION_TIME: Duration = Duration::from_secs(2);

#[test]
#[ignore = "needs root, ip, nft"]
fn nftables_rules_keep_clients_served() {
    let namespace = Namespace::create();
    namespace.ip(&["link", "set", "lo", "up"]);
    namespace.enter(flood);
}

fn flood() {
    let tracker = TrackerProcess::start(&["announce.threads=1".to_owned()]);
    let _throttle = Throttle::start(tracker.pid(), choose(0.2, 0.075));
    let target = tracker.udp[0];
    let capacity = capacity(target);
    let sources: u32 = choose(1000, 10_000);
    let attackers: Vec<_> = (0..sources).map(|number| Attacker::new(target, number)).collect();
    println!("capacity: {capacity:.0} announces per second; {sources} attackers");

    let unprotected = attack(target, &attackers, capacity, choose(3, 10));
    install_rules(target, capacity, sources);
    let protected = attack(target, &attackers, capacity, choose(6, 180));

    let mut figures = Figures::default();
    let percent = |ratio: f64| format!("{:.2} %", ratio * 100.0);
    let factor = protected.datagrams_per_second / capacity;
    figures.timing("flood rate / capacity", format!("{factor:.1}"), "≥ 10", factor >= ATTACK_FACTOR);
    let control = unprotected.availability(Duration::ZERO);
    figures.check("availability without the rules", percent(control), "< 90 %", control < 0.9);
    let blocked = blocked_attackers();
    figures.check("attackers blocked", blocked, "> 0", blocked > 0);
    // The last rule drops excess packets from any source, so availability is a ratio by design.
    let [overall, steady] = [Duration::ZERO, DETECTION_TIME].map(|from| protected.availability(from));
    figures.timing("availability after detection", percent(steady), "≥ 99 %", steady >= 0.99);
    figures.timing("availability including detection", percent(overall), "≥ 99 %", overall >= 0.99);
    figures.assert_passed();
    assert!(overall > control, "the rules did not improve availability");
}

/// Loads the shipped rules, with their rates scaled to the throttled node.
fn install_rules(target: SocketAddr, capacity: f64, sources: u32) {
    let rate = |share: f64| format!("{:.0}/second burst 500", capacity * share);
    // A third of an attacker's rate, but still above the one datagram per second of a well-behaved client.
    let per_source = (capacity * ATTACK_FACTOR / f64::from(sources) / 3.0).clamp(2.0, 10.0) as u32;
    let mut rules = fs::read_to_string(RULES).unwrap();
    for (shipped, scaled) in [
        ("port = 6969", format!("port = {}", target.port())),
        ("200000/second burst 10000", rate(0.5)),
        ("320000/second burst 10000", rate(0.8)),
        ("over 10/second burst 10", format!("over {per_source}/second burst {}", per_source.max(3))),
    ] {
        assert!(rules.contains(shipped), "{RULES} does not contain {shipped:?}");
        rules = rules.replace(shipped, &scaled);
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), rules).unwrap();
    let output = Command::new("nft").arg("-f").arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the number of [`Attacker`]s that the rules have identified.
fn blocked_attackers() -> usize {
    let output = Command::new("nft").args(["list", "set", "inet", "tidings", "flooders"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).matches("127.128.").count()
}

/// Measures the node's capacity in responses per second.
fn capacity(target: SocketAddr) -> f64 {
    let seconds = choose(2, 5);
    let mut load = command(None);
    load.args(["load", "--json", "--target", &format!("udp://{target}"), "--duration", &format!("{seconds}s")]);
    let output = load.output().unwrap();
    Report::read(&output.stdout, &output.stderr).responses() as f64 / f64::from(seconds)
}

/// A flooding host with a valid connection id.
struct Attacker {
    address: Ipv4Addr,
    id: u64,
}

impl Attacker {
    fn new(target: SocketAddr, number: u32) -> Self {
        let address = Ipv4Addr::from(0x7f80_0001 + number);
        let client = Client::from_address(target, address);
        Self { address, id: client.id }
    }
}

/// One announce of a well-behaved client.
struct Sample {
    sent: Instant,
    /// Whether the reply arrived within one second, including any connect.
    succeeded: bool,
}

struct FloodReport {
    start: Instant,
    datagrams_per_second: f64,
    samples: Vec<Sample>,
}

impl FloodReport {
    /// Returns the success ratio of the announces sent at least `from` into the flood.
    fn availability(&self, from: Duration) -> f64 {
        let samples: Vec<_> = self.samples.iter().filter(|sample| sample.sent >= self.start + from).collect();
        assert!(!samples.is_empty(), "no announce was sent after {from:?}");
        samples.iter().filter(|sample| sample.succeeded).count() as f64 / samples.len() as f64
    }
}

fn attack(target: SocketAddr, attackers: &[Attacker], capacity: f64, seconds: u64) -> FloodReport {
    let sent = &AtomicU64::new(0);
    let done = &AtomicBool::new(false);
    // A successful connect shows that the previous flood has drained.
    Client::new(target);
    scope(|scope| {
        // The clients connect before the flood.
        let clients = scope.spawn(|| run_clients(target, done));
        sleep(Duration::from_secs(2));
        let start = Instant::now();
        // One thread may not reach the rate.
        let floods = [1, 2].map(|seed| scope.spawn(move || send(target, attackers, capacity, seed, sent, done)));
        sleep(Duration::from_secs(seconds));
        done.store(true, Relaxed);
        for flood in floods {
            flood.join().unwrap();
        }
        let datagrams_per_second = sent.load(Relaxed) as f64 / start.elapsed().as_secs_f64();
        FloodReport { start, datagrams_per_second, samples: clients.join().unwrap() }
    })
}

/// Floods from attacker and spoofed addresses. Packets are prebuilt to leave CPU time for the node and its clients.
fn send(target: SocketAddr, attackers: &[Attacker], capacity: f64, seed: u64, sent: &AtomicU64, done: &AtomicBool) {
    let socket = raw_socket();
    let mut random = SmallRng::seed_from_u64(seed);
    let announce = |attacker: &Attacker| packet(attacker.address, target, &leecher(1).bytes(attacker.id, 1));
    let mut known: Vec<_> = attackers.iter().map(announce).collect();
    let mut spoofed = [head(CONNECT_MAGIC, CONNECT, 1), leecher(1).bytes(random.random(), 1)]
        .map(|request| packet(Ipv4Addr::UNSPECIFIED, target, &request));
    let start = Instant::now();
    let rate = capacity * (ATTACK_FACTOR + SPOOFED_FACTOR);
    while !done.load(Relaxed) {
        let due = (start.elapsed().as_secs_f64() * rate) as u64;
        if sent.load(Relaxed) >= due {
            sleep(Duration::from_micros(200));
            continue;
        }
        for _ in 0..64 {
            let packet = if random.random_bool(SPOOFED_FACTOR / (ATTACK_FACTOR + SPOOFED_FACTOR)) {
                let packet = &mut spoofed[random.random_range(0..2)];
                let source = 0x7f40_0000 | random.random::<u32>() & 0x3f_ffff;
                packet[SOURCE].copy_from_slice(&source.to_be_bytes());
                packet
            } else {
                let packet = &mut known[random.random_range(0..attackers.len())];
                packet[PORT].copy_from_slice(&random.random_range(1..500u16).to_be_bytes());
                packet
            };
            socket.send_to(packet, &target.into()).unwrap();
        }
        sent.fetch_add(64, Relaxed);
    }
}

/// The source address in an IPv4 header.
const SOURCE: Range<usize> = 12..16;
/// The peer port in an announce (BEP 15), after the IPv4 and UDP headers.
const PORT: Range<usize> = 28 + 96..28 + 98;

/// The source port of every [`packet`].
pub const SOURCE_PORT: u16 = 4000;

/// Opens a socket that sends each [`packet`] as it is.
pub fn raw_socket() -> Socket {
    Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255))).unwrap()
}

/// Builds an IPv4 packet (RFC 791) without a UDP checksum. The kernel fills in the IP length and header checksum.
pub fn packet(source: Ipv4Addr, target: SocketAddr, data: &[u8]) -> Vec<u8> {
    let SocketAddr::V4(target) = target else { unreachable!("the flood is IPv4 only") };
    let length = u16::try_from(8 + data.len()).unwrap();
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0];
    packet.extend(source.octets());
    packet.extend(target.ip().octets());
    packet.extend([SOURCE_PORT, target.port(), length, 0].map(u16::to_be_bytes).as_flattened());
    packet.extend(data);
    packet
}

/// Runs clients that each announce once per second, without retries, until `done`.
fn run_clients(target: SocketAddr, done: &AtomicBool) -> Vec<Sample> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = async |number: u64| {
        let own = Ipv4Addr::from(0x7f01_0001 + number as u32);
        let socket = UdpSocket::bind((own, 0)).unwrap();
        socket.connect(target).unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let mut id = 0;
        let mut connected = None::<Instant>;
        let mut samples = Vec::new();
        tokio::time::sleep(Duration::from_millis(number)).await;
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        for transaction in 2.. {
            ticks.tick().await;
            if done.load(Relaxed) {
                break;
            }
            let announce = async {
                if connected.is_none_or(|then| then.elapsed() > RECONNECT_INTERVAL) {
                    let reply = exchange(&socket, &head(CONNECT_MAGIC, CONNECT, transaction)).await;
                    id = u64::from_be_bytes(reply[8..16].try_into().unwrap());
                    connected = Some(Instant::now());
                }
                assert_eq!(be32(&exchange(&socket, &leecher(7000).bytes(id, transaction)).await), ANNOUNCE);
            };
            let sent = Instant::now();
            let succeeded = tokio::time::timeout(Duration::from_secs(1), announce).await.is_ok();
            samples.push(Sample { sent, succeeded });
        }
        samples
    };
    runtime.block_on(futures_util::future::join_all((0..CLIENTS).map(client))).into_iter().flatten().collect()
}

/// Sends a request and waits for its reply. The caller applies the timeout.
async fn exchange(socket: &tokio::net::UdpSocket, request: &[u8]) -> Vec<u8> {
    let mut buffer = [0; 2048];
    socket.send(request).await.unwrap();
    loop {
        let length = socket.recv(&mut buffer).await.unwrap();
        if buffer[4..8] == request[12..16] {
            return buffer[..length].to_vec();
        }
    }
}
