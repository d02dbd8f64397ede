//! Far more datagrams than a node can answer, from thousands of addresses, beside well-behaved clients. The kernel drops what a
//! full receive buffer has no room for, so the node alone cannot help these clients: the nftables rules that the project ships
//! do.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use socket2::{Domain, Protocol, Socket, Type};
use tidings_testkit::binary::command;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load_report::Report;
use tidings_testkit::namespace::{self, Namespace};
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, Client, be32, head, leecher};

use crate::attack::throttle::Throttle;

const TEST: &str = "clients_are_served_through_a_flood";
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-configs/nftables.conf");
const CLIENTS: u64 = 1000;
/// Multiples of the node's capacity: what the attackers send, and what comes from forged addresses in addition.
const FLOOD: (f64, f64) = (10.0, 0.5);
/// Clients may use a connection id for a minute (BEP 15).
const CONNECTION: Duration = Duration::from_secs(45);

#[test]
fn clients_are_served_through_a_flood() {
    let missing = namespace::missing().or_else(|| missing_program("nft"));
    if let Some(missing) = missing {
        return skipped(TEST, &missing);
    }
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
    println!("the node answers {capacity:.0} announces a second; {sources} attackers");

    let without = attack(target, &attackers, capacity, choose(3, 10));
    println!("without the rules: {without:?}");
    let rules = fs::read_to_string(RULES).unwrap();
    let rules = rules.replace("port = 6969", &format!("port = {}", target.port()));
    let rate = |share: f64| format!("{:.0}/second burst 500", capacity * share);
    let changed =
        rules.replace("200000/second burst 10000", &rate(0.5)).replace("320000/second burst 10000", &rate(0.8));
    assert!(!changed.contains("200000/second") && !changed.contains("320000/second"), "{changed}");
    // The node is slowed down, and so each attacker sends less than a real one. The limit is a third of what an attacker sends,
    // which good clients still do not reach: they send one datagram a second.
    let each = (capacity * FLOOD.0 / f64::from(sources) / 3.0).clamp(2.0, 10.0) as u32;
    println!("the rules drop addresses that send more than {each} a second");
    let limit = format!("limit rate over {each}/second burst {} packets", each.max(3));
    let scaled = changed.replace("limit rate over 10/second burst 10 packets", &limit);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), scaled).unwrap();
    let output = Command::new("nft").arg("-f").arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let with = attack(target, &attackers, capacity, choose(5, 180));
    println!("with them: {with:?}");

    let mut figures = Figures::default();
    let (offered, answered) = (with.flood / capacity, with.answered as f64 / with.announces as f64);
    figures.timing("flood, in capacities of the node", format!("{offered:.1}"), "≥ 10", offered >= 10.0);
    let share = format!("{:.2} %", answered * 100.0);
    figures.timing("clients' announces answered within a second", share, "≥ 99 %", answered >= 0.99);
    figures.verdict();
    assert!(without.answered * 10 < without.announces * 9, "the flood does no harm: {without:?}");
    let harmed = without.answered as f64 / without.announces as f64;
    assert!(answered > harmed, "{with:?}");
}

/// Announces a second that the node answers.
fn capacity(target: SocketAddr) -> f64 {
    let seconds = choose(2, 5);
    let mut load = command(None);
    load.args(["load", "--json", "--target", &format!("udp://{target}"), "--duration", &format!("{seconds}s")]);
    let output = load.output().unwrap();
    Report::read(&output.stdout, &output.stderr).answers() as f64 / f64::from(seconds)
}

/// A client with an address and a valid connection id of its own, which sends as much as it can.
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

#[derive(Debug, Default)]
struct Outcome {
    /// Datagrams a second.
    flood: f64,
    announces: u64,
    answered: u64,
    /// How many were not answered, by the second since the clients began.
    unanswered: BTreeMap<u64, u64>,
}

fn attack(target: SocketAddr, attackers: &[Attacker], capacity: f64, seconds: u64) -> Outcome {
    let [flooded, done] = [false, false].map(AtomicBool::new);
    let sent = AtomicU64::new(0);
    let mut outcome = Outcome::default();
    // Once this is answered, no datagram of an earlier attack is waiting.
    Client::new(target);
    scope(|scope| {
        // They connect before the attack.
        let clients = scope.spawn(|| clients(target, &flooded, &done));
        sleep(Duration::from_secs(2));
        flooded.store(true, Relaxed);
        let began = Instant::now();
        let (sent, done) = (&sent, &done);
        // One core alone may not send enough.
        let floods = [1, 2].map(|seed| scope.spawn(move || send(target, attackers, capacity, seed, sent, done)));
        sleep(Duration::from_secs(seconds));
        done.store(true, Relaxed);
        floods.into_iter().for_each(|flood| flood.join().unwrap());
        outcome.flood = sent.load(Relaxed) as f64 / began.elapsed().as_secs_f64();
        (outcome.announces, outcome.unanswered) = clients.join().unwrap();
        outcome.answered = outcome.announces - outcome.unanswered.values().sum::<u64>();
    });
    outcome
}

/// Sends packets from the addresses of all attackers, and from forged ones. They are made in advance, to leave the processor to
/// the node and its clients.
fn send(target: SocketAddr, attackers: &[Attacker], capacity: f64, seed: u64, sent: &AtomicU64, done: &AtomicBool) {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255))).unwrap();
    let mut random = SmallRng::seed_from_u64(seed);
    let announce = |attacker: &Attacker| packet(attacker.address, target, &leecher(1).bytes(attacker.id, 1));
    let mut known: Vec<_> = attackers.iter().map(announce).collect();
    let mut forged = [head(CONNECT_MAGIC, CONNECT, 1), leecher(1).bytes(random.random(), 1)]
        .map(|request| packet(Ipv4Addr::UNSPECIFIED, target, &request));
    let began = Instant::now();
    let rate = capacity * (FLOOD.0 + FLOOD.1);
    while !done.load(Relaxed) {
        let due = (began.elapsed().as_secs_f64() * rate) as u64;
        if sent.load(Relaxed) >= due {
            sleep(Duration::from_micros(200));
            continue;
        }
        for _ in 0..64 {
            let packet = if random.random_bool(FLOOD.1 / (FLOOD.0 + FLOOD.1)) {
                let packet = &mut forged[random.random_range(0..2)];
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
/// The port of the peer in an announce (BEP 15), behind the headers of IPv4 and UDP.
const PORT: Range<usize> = 28 + 96..28 + 98;

/// An IPv4 packet (RFC 791) with a UDP datagram without a checksum. The kernel fills in the length and the header's checksum.
fn packet(source: Ipv4Addr, target: SocketAddr, data: &[u8]) -> Vec<u8> {
    let SocketAddr::V4(target) = target else { unreachable!("the flood is one of IPv4") };
    let length = u16::try_from(8 + data.len()).unwrap();
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0];
    packet.extend(source.octets());
    packet.extend(target.ip().octets());
    packet.extend([4000u16, target.port(), length, 0].map(u16::to_be_bytes).as_flattened());
    packet.extend(data);
    packet
}

/// Runs clients that announce once a second each until the attack is over. Returns the number of their announces since it began,
/// and, for each second, how many were not answered within a second, including the connect that some need first.
fn clients(target: SocketAddr, flooded: &AtomicBool, done: &AtomicBool) -> (u64, BTreeMap<u64, u64>) {
    let began = Instant::now();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = async |number: u64| {
        let own = Ipv4Addr::from(0x7f01_0001 + number as u32);
        let socket = UdpSocket::bind((own, 0)).unwrap();
        socket.connect(target).unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = tokio::net::UdpSocket::from_std(socket).unwrap();
        let (mut id, mut connected, mut announces, mut unanswered) = (0, None::<Instant>, 0, Vec::new());
        tokio::time::sleep(Duration::from_millis(number)).await;
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        for transaction in 2.. {
            ticks.tick().await;
            if done.load(Relaxed) {
                break;
            }
            let announce = async {
                if connected.is_none_or(|then| then.elapsed() > CONNECTION) {
                    let reply = ask(&socket, &head(CONNECT_MAGIC, CONNECT, transaction)).await;
                    id = u64::from_be_bytes(reply[8..16].try_into().unwrap());
                    connected = Some(Instant::now());
                }
                assert_eq!(be32(&ask(&socket, &leecher(7000).bytes(id, transaction)).await), ANNOUNCE);
            };
            let is_counted = flooded.load(Relaxed);
            let is_answered = tokio::time::timeout(Duration::from_secs(1), announce).await.is_ok();
            announces += u64::from(is_counted);
            if is_counted && !is_answered {
                unanswered.push(began.elapsed().as_secs());
            }
        }
        (announces, unanswered)
    };
    let all = runtime.block_on(futures_util::future::join_all((0..CLIENTS).map(client)));
    let mut unanswered = BTreeMap::new();
    all.iter().flat_map(|(_, seconds)| seconds).for_each(|second| *unanswered.entry(*second).or_default() += 1);
    (all.iter().map(|(announces, _)| announces).sum(), unanswered)
}

/// The reply to a request, however long it takes.
async fn ask(socket: &tokio::net::UdpSocket, request: &[u8]) -> Vec<u8> {
    let mut buffer = [0; 2048];
    socket.send(request).await.unwrap();
    loop {
        let length = socket.recv(&mut buffer).await.unwrap();
        if buffer[4..8] == request[12..16] {
            return buffer[..length].to_vec();
        }
    }
}
