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
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::hostile::{packet, raw_socket};
use tidings_testkit::load::Load;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::Run;
use tidings_testkit::route::Route;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::traffic::{Announcer, Sample, SetOnDrop};
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, head, leecher};
use tidings_testkit::wait::wait_for;

use super::throttle::throttle;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/host/nftables.conf");
/// Each announces once per second, without retries.
const CLIENTS: u32 = 1000;
/// An announce without a reply after this long has failed.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Rate from attackers with valid connection ids, as a multiple of the node's capacity.
const ATTACK_FACTOR: f64 = 10.0;
/// Additional rate from spoofed addresses, as a multiple of the node's capacity.
const SPOOFED_FACTOR: f64 = 0.5;
/// Time for the rules to identify the attackers and for the receive buffer to drain.
const DETECTION_TIME: Duration = Duration::from_secs(2);
/// Time for which the rules drop the excess of any source, according to docs/guide/host.md.
const ONSET: Duration = Duration::from_secs(3);
const FIRST_CLIENT: u32 = Ipv4Addr::new(127, 1, 0, 1).to_bits();
const FIRST_ATTACKER: u32 = Ipv4Addr::new(127, 128, 0, 1).to_bits();

#[test]
#[ignore = "needs root, ip, nft"]
fn nftables_rules_keep_clients_served() {
    Namespace::with_loopback().enter(flood);
}

fn flood() {
    let tracker = TrackerProcess::start(&["announce.threads=1".to_owned()]);
    let _throttle = throttle(tracker.pid(), choose(0.2, 0.1));
    let target = tracker.udp[0];
    let sources: u32 = choose(1000, 10_000);
    let attackers: Vec<_> = (0..sources).map(|number| Attacker::new(target, number)).collect();
    let when_idle = capacity(target);
    // The senders share the machine with the node, and slow it down. If the rates were scaled to its capacity on an idle
    // machine, the clients and the spoofed datagrams, which no rule can stop, could overload it by themselves.
    let decoy = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (capacity, _) = beside_flood(decoy.local_addr().unwrap(), &attackers, when_idle, || capacity(target));
    println!("capacity: {capacity:.0} announces per second beside {sources} attackers, and {when_idle:.0} without");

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
    let [overall, steady] = [Duration::ZERO, DETECTION_TIME].map(|from| protected.availability(from));
    figures.timing("availability after detection", percent(steady), "≥ 99 %", steady >= 0.99);
    figures.timing("availability including detection", percent(overall), "≥ 99 %", overall >= 0.99);
    figures.assert_passed();
    assert!(overall > control, "the rules did not improve availability");
}

/// On a busy public tracker, some client with many torrents is always being listed. That must not cap the node at the
/// rules' rate, which can be half of what it serves.
#[test]
#[ignore = "needs root, ip, nft"]
fn unlisted_sources_lose_nothing_after_the_onset() {
    Namespace::with_loopback().enter(|| {
        let node = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let target = node.local_addr().unwrap();
        install_rules(target, 100.0, 1);
        let socket = raw_socket();
        let send = |source: u32, payload: &[u8]| {
            socket.send_to(&packet(source.into(), target, payload), &target.into()).unwrap();
        };
        let mut heavy_sources = FIRST_ATTACKER..;
        let mut send_burst = || {
            let source = heavy_sources.next().unwrap();
            for _ in 0..50 {
                send(source, b"");
            }
        };

        wait_for("a source is listed", || {
            send_burst();
            (blocked_attackers() > 0).then_some(())
        });
        let onset = Instant::now();
        while onset.elapsed() < ONSET + Duration::from_millis(500) {
            send_burst();
            sleep(Duration::from_millis(50));
        }
        let mut buffer = [0; 1];
        node.set_nonblocking(true).unwrap();
        while node.recv(&mut buffer).is_ok() {}
        node.set_nonblocking(false).unwrap();
        node.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        for number in 0..1000 {
            send_burst();
            send(FIRST_CLIENT + number, b"x");
            while node.recv(&mut buffer).expect("a client's datagram was dropped") == 0 {}
        }
    });
}

/// Loads the shipped rules, with their rates scaled to the throttled node.
fn install_rules(target: SocketAddr, capacity: f64, sources: u32) {
    let rate = |share: f64| format!("{:.0}/second burst 500", capacity * share);
    // A third of an attacker's rate, but still above the one datagram per second of a well-behaved client.
    let per_source = (capacity * ATTACK_FACTOR / f64::from(sources) / 3.0).clamp(2.0, 10.0) as u32;
    let mut rules = fs::read_to_string(RULES).unwrap();
    for (shipped, scaled) in [
        ("iif lo accept", String::new()),
        ("port = 6969", format!("port = {}", target.port())),
        ("40000/second burst 10000", rate(2.0 / 3.0)),
        ("60000/second burst 10000", rate(1.0)),
        ("over 10/second burst 10", format!("over {per_source}/second burst {}", per_source.max(3))),
    ] {
        assert!(rules.contains(shipped), "{RULES} does not contain {shipped:?}");
        rules = rules.replace(shipped, &scaled);
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), rules).unwrap();
    Command::new("nft").arg("-f").arg(file.path()).succeed();
}

/// Returns the number of [`Attacker`]s that the rules have identified.
fn blocked_attackers() -> usize {
    Command::new("nft")
        .args(["list", "set", "inet", "tidings_flood_rules", "flooders"])
        .succeed()
        .matches("127.128.")
        .count()
}

/// Measures the node's capacity in responses per second.
fn capacity(target: SocketAddr) -> f64 {
    let seconds = choose(2, 5);
    Load::udp(None, target, &format!("--duration {seconds}s")).finish().responses() as f64 / f64::from(seconds)
}

/// A flooding host with a valid connection id.
struct Attacker {
    address: Ipv4Addr,
    id: u64,
}

impl Attacker {
    fn new(target: SocketAddr, number: u32) -> Self {
        let address = Ipv4Addr::from(FIRST_ATTACKER + number);
        let client = Client::from_address(target, address);
        Self { address, id: client.id }
    }
}

struct FloodReport {
    start: Duration,
    datagrams_per_second: f64,
    samples: Vec<Sample>,
}

impl FloodReport {
    /// Returns the success ratio of the announces sent at least `from` into the flood.
    fn availability(&self, from: Duration) -> f64 {
        let samples: Vec<_> = self.samples.iter().filter(|sample| sample.sent >= self.start + from).collect();
        assert!(!samples.is_empty(), "no announce was sent after {from:?}");
        samples.iter().filter(|sample| sample.latency() <= TIMEOUT).count() as f64 / samples.len() as f64
    }
}

fn attack(target: SocketAddr, attackers: &[Attacker], capacity: f64, seconds: u64) -> FloodReport {
    wait_for("the previous flood has drained", || Client::over(Route::to(target).timeout(TIMEOUT)));
    let routes = (0..CLIENTS).map(|number| Route::to(target).source(Ipv4Addr::from(FIRST_CLIENT + number)));
    let clients = Announcer::start(routes, CLIENTS, |_| leecher(7000));
    let start = clients.now();
    let ((), sent) = beside_flood(target, attackers, capacity, || sleep(Duration::from_secs(seconds)));
    let datagrams_per_second = sent as f64 / (clients.now() - start).as_secs_f64();
    let samples = clients.samples_since(start, TIMEOUT);
    assert_eq!(clients.refusals(), 0, "honest clients got errors");
    FloodReport { start, datagrams_per_second, samples }
}

/// Floods `target` while `work` runs. Returns its result and the number of datagrams sent.
fn beside_flood<T>(target: SocketAddr, attackers: &[Attacker], capacity: f64, work: impl FnOnce() -> T) -> (T, u64) {
    let sent = &AtomicU64::new(0);
    let done = &AtomicBool::new(false);
    let result = scope(|scope| {
        let _guard = SetOnDrop(done);
        // One thread may not reach the rate.
        for seed in [1, 2] {
            scope.spawn(move || send(target, attackers, capacity, seed, sent, done));
        }
        work()
    });
    (result, sent.load(Relaxed))
}

/// Floods from attacker and spoofed addresses. Packets are prebuilt to leave CPU time for the node and its clients.
fn send(target: SocketAddr, attackers: &[Attacker], capacity: f64, seed: u64, sent: &AtomicU64, done: &AtomicBool) {
    let socket = raw_socket();
    let mut random = SmallRng::seed_from_u64(seed);
    let announce = |attacker: &Attacker| packet(attacker.address, target, &leecher(1001).bytes(attacker.id, 1));
    let mut known: Vec<_> = attackers.iter().map(announce).collect();
    let mut spoofed = [head(CONNECT_MAGIC, CONNECT, 1), leecher(1001).bytes(random.random(), 1)]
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
