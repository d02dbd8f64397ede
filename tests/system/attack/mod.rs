//! Attacks on a standalone tracker, whose well-behaved clients must see no failures.

mod clients;
pub mod flood;
pub mod forge;
pub mod http;
pub mod throttle;
mod udp;

use std::io::{ErrorKind, Read};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{scope, sleep};
use std::time::Duration;

use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace::Namespace;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::{assert_converges, wait_until};

use self::clients::{ClientStats, HttpClient, UdpClient};
use self::forge::Forge;

const UDP_ATTACKERS: u64 = 3;
const HTTP_ATTACKERS: u64 = 4;
const IDLE_CONNECTIONS: usize = 700;
const SLOW_CONNECTIONS: usize = 100;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LATENCY: Duration = Duration::from_secs(2);
/// Maximum memory growth in bytes, mostly for the swarms and connections that the limits allow.
const MAX_MEMORY_GROWTH: u64 = 64 << 20;

/// Starts a tracker and announces the peers that clients expect.
fn start_tracker(max_connections: usize) -> TrackerProcess {
    let tracker = TrackerProcess::start(&[
        // Attackers with a valid connection id can create peers up to these limits.
        "limits.max_swarms=20000".into(),
        "limits.max_peers=50000".into(),
        "announce.threads=2".into(),
        format!("limits.max_http_connections={max_connections}"),
        format!("limits.http_idle_timeout={IDLE_TIMEOUT:?}"),
    ]);
    for target in &tracker.udp {
        UdpClient::new(*target, 1).announce_expected_peers();
    }
    tracker
}

/// Sets a flag on drop, so that a panic stops the other threads.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Calls `round` every `interval` until `done`.
fn repeat(interval: Duration, done: &AtomicBool, mut round: impl FnMut()) {
    let _guard = SetOnDrop(done);
    while !done.load(Relaxed) {
        round();
        sleep(interval);
    }
}

struct AttackReport {
    udp_attackers: udp::AttackStats,
    udp_clients: ClientStats,
    http_clients: ClientStats,
    max_slow_lifetime: Duration,
}

/// Runs all attackers and well-behaved clients until the given numbers of datagrams and HTTP requests are sent.
fn run_attack(tracker: &TrackerProcess, datagrams: u64, requests: u64) -> AttackReport {
    let done = &AtomicBool::new(false);
    let [datagrams, requests, idle_closed, slow_closed] = &[datagrams, requests, 0, 0].map(AtomicU64::new);
    scope(|scope| {
        let _guard = SetOnDrop(done);
        let udp_clients = [(0, 2), (0, 3), (0, 4), (1, 5)].map(|(family, host)| {
            scope.spawn(move || {
                let mut client = UdpClient::new(tracker.udp[family], host);
                repeat(Duration::from_millis(5), done, || client.round());
                client.stats
            })
        });
        let http_clients = [(0, true), (1, true), (0, false), (1, false)].map(|(family, keep_alive)| {
            scope.spawn(move || {
                let mut client = HttpClient::new(tracker.http[family]);
                let round = if keep_alive { HttpClient::keep_alive_round } else { HttpClient::round };
                repeat(Duration::from_millis(10), done, || round(&mut client));
                client.stats
            })
        });
        scope.spawn(|| http::hold_idle(tracker.http[0], IDLE_CONNECTIONS, done, idle_closed));
        let slow = scope.spawn(|| http::trickle(tracker.http[0], SLOW_CONNECTIONS, done, slow_closed));

        let udp_attackers = udp::AttackStats::default();
        // The last attacker of each transport uses IPv6.
        std::thread::scope(|attackers| {
            for seed in 0..UDP_ATTACKERS {
                let target = tracker.udp[usize::from(seed + 1 == UDP_ATTACKERS)];
                let stats = &udp_attackers;
                attackers.spawn(move || udp::attack(target, seed, datagrams, stats));
            }
            for seed in 0..HTTP_ATTACKERS {
                let target = tracker.http[usize::from(seed + 1 == HTTP_ATTACKERS)];
                attackers.spawn(move || http::attack(target, seed, requests));
            }
        });
        wait_until("idle and slow connections time out", || {
            assert!(!done.load(Relaxed), "a client panicked");
            let timed_out = tracker.metrics().sum("tidings_http_connections_timed_out_total", &[]);
            timed_out >= (IDLE_CONNECTIONS + SLOW_CONNECTIONS) as f64
                && idle_closed.load(Relaxed) >= IDLE_CONNECTIONS as u64
                && slow_closed.load(Relaxed) >= SLOW_CONNECTIONS as u64
        });
        done.store(true, Relaxed);
        let [udp_clients, http_clients] = [udp_clients, http_clients].map(|threads| {
            threads.into_iter().map(|thread| thread.join().unwrap()).fold(ClientStats::default(), ClientStats::merge)
        });
        AttackReport { udp_attackers, udp_clients, http_clients, max_slow_lifetime: slow.join().unwrap() }
    })
}

#[test]
#[ignore = "needs root, ip"]
fn malformed_traffic_causes_no_client_failures() {
    // Docker hosts track even loopback connections. Outside a namespace, the attack would fill the conntrack table, and
    // the kernel would drop client traffic before it reaches the tracker.
    let namespace = Namespace::create();
    namespace.ip(&["link", "set", "lo", "up"]);
    namespace.enter(check_malformed_traffic);
}

fn check_malformed_traffic() {
    const UDP: &str = "transport=\"udp\"";
    let (datagrams, requests) = choose((200_000, 20_000), (10_000_000, 1_000_000));
    let tracker = start_tracker(1024);
    let (baseline, _) = tracker.memory();
    let report = run_attack(&tracker, datagrams, requests);
    println!("sent {datagrams} datagrams and {requests} HTTP requests; {:?}", report.udp_attackers);

    let mut figures = Figures::default();
    for (transport, stats) in [("UDP", &report.udp_clients), ("HTTP", &report.http_clients)] {
        println!("{transport} clients: {stats:?}");
        figures.check(&format!("{transport} client responses"), stats.responses, "≥ 100", stats.responses >= 100);
        figures.zero(&format!("{transport} client failures"), stats.failures);
        figures.within(&format!("{transport} client max latency"), stats.max_latency, MAX_LATENCY);
    }
    let checked = report.udp_attackers.unverified_replies.load(Relaxed);
    figures.check("replies checked for amplification", checked, "> 0", checked > 0);
    let growth = tracker.memory().1.saturating_sub(baseline);
    let value = format!("{} MiB", growth >> 20);
    let bound = format!("≤ {} MiB", MAX_MEMORY_GROWTH >> 20);
    figures.check("peak memory growth", value, bound, growth <= MAX_MEMORY_GROWTH);
    let count = |name: &str, labels: &[&str]| tracker.metrics().sum(name, labels) as u64;
    let panics = tracker.log().matches("panicked").count() as u64
        + count("tidings_http_connection_panics_total", &[])
        + count("tidings_owner_restarts_total", &[])
        + count("tidings_worker_failures_total", &[]);
    figures.zero("panics", panics);
    figures.zero("datagrams dropped by the kernel", count("tidings_requests_total", &["receive_queue_full"]));
    figures.within("max lifetime of a slow connection", report.max_slow_lifetime, 3 * IDLE_TIMEOUT);
    figures.assert_passed();

    // `start_tracker` sends a connect and two announces per address.
    let sent = 3 * tracker.udp.len() as u64 + report.udp_attackers.sent.load(Relaxed) + report.udp_clients.responses;
    assert_converges("datagrams counted by the tracker", sent, || count("tidings_requests_total", &[UDP]));
    for reason in ["malformed", "foreign_connection_id", "discarded"] {
        let counted = count("tidings_requests_total", &[UDP, &format!("reason=\"{reason}\"")]);
        assert!(counted * 1000 >= datagrams, "the attack produced only {counted} {reason} datagrams");
    }
    assert!(count("tidings_requests_total", &["transport=\"http\"", "outcome=\"invalid\""]) > 0);
    assert!(count("tidings_requests_total", &["transport=\"http\"", "action=\"other\"", "malformed"]) > 0);
    let status = tracker.terminate();
    assert!(status.success(), "{status}");
}

#[test]
#[ignore = "slow"]
fn connection_limit_evicts_only_idle_connections() {
    const LIMIT: usize = 200;
    let tracker = start_tracker(LIMIT);
    let mut forge = Forge::new(1);
    let mut udp = UdpClient::new(tracker.udp[0], 2);
    let mut http = HttpClient::new(tracker.http[0]);
    http.keep_alive_round();
    // Together with the client above, these exceed the limit by 50.
    let mut idle = Vec::new();
    while idle.len() < LIMIT + 49 {
        let mut stream = http::connect(tracker.http[0], &mut forge);
        // Silent connections would all be accepted a second later.
        std::io::Write::write_all(&mut stream, b"G").unwrap();
        idle.push(stream);
        // The active connection must outlive the idle ones.
        if idle.len() % 20 == 0 {
            http.keep_alive_round();
        }
    }
    for stream in idle.iter() {
        stream.set_nonblocking(true).unwrap();
    }
    let mut count_closed = || {
        let is_open =
            |result: std::io::Result<usize>| matches!(result, Err(error) if error.kind() == ErrorKind::WouldBlock);
        idle.retain_mut(|stream| is_open(stream.read(&mut [0])));
        LIMIT + 49 - idle.len()
    };
    wait_until("the excess connections are evicted", || {
        http.keep_alive_round();
        count_closed() >= 50
    });
    wait_until("the remaining idle connections time out", || {
        udp.round();
        http.keep_alive_round();
        count_closed() == LIMIT + 49
    });
    assert_eq!(tracker.metrics().sum("tidings_requests_total", &["evicted"]), 50.0);
    // New connections are accepted too.
    http.round();
    assert_eq!((udp.stats.failures, http.stats.failures), (0, 0));
    let mut figures = Figures::default();
    figures.within("client max latency", udp.stats.max_latency.max(http.stats.max_latency), MAX_LATENCY);
    figures.assert_passed();
}
