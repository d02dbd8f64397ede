//! Attacks on a standalone tracker, whose well-behaved clients must see no failures.

mod clients;
mod flood;
mod overload;
pub mod throttle;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::scope;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::hostile::http::{self, Stalled};
use tidings_testkit::hostile::udp;
use tidings_testkit::http::Connection;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::route::Route;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::traffic;
use tidings_testkit::wait::{assert_converges, wait_until};

use self::clients::{Clients, DATAGRAMS_PER_ROUND, announce_expected_peers};

const UDP_ATTACKERS: u64 = 3;
const HTTP_ATTACKERS: u64 = 4;
const IDLE_CONNECTIONS: usize = 700;
const SLOW_CONNECTIONS: usize = 100;
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LATENCY: Duration = Duration::from_secs(2);
/// Maximum memory growth in bytes, mostly for the swarms and connections that the limits allow.
const MAX_MEMORY_GROWTH: u64 = 64 << 20;

/// Starts a tracker and announces the peers that clients expect.
fn start_tracker() -> TrackerProcess {
    let tracker = TrackerProcess::start(&[
        // Attackers with a valid connection id can create peers up to these limits.
        "limits.max_swarms=20000".into(),
        "limits.max_peers=50000".into(),
        "announce.threads=2".into(),
        "limits.max_http_connections=1024".into(),
        format!("limits.http_idle_timeout={IDLE_TIMEOUT:?}"),
    ]);
    for target in &tracker.udp {
        announce_expected_peers(*target);
    }
    tracker
}

#[derive(Default)]
struct AttackReport {
    udp_attackers: udp::AttackStats,
    udp_clients: Clients,
    http_clients: Clients,
    max_slow_lifetime: Duration,
}

/// Runs all attackers and well-behaved clients until the given numbers of datagrams and HTTP requests are sent.
fn run_attack(tracker: &TrackerProcess, datagrams: u64, requests: u64) -> AttackReport {
    let [datagrams, requests] = &[datagrams, requests].map(AtomicU64::new);
    let report = AttackReport::default();
    let AttackReport { udp_attackers, udp_clients, http_clients, .. } = &report;
    let [idle, slow] =
        [&b""[..], b"GET /announce HTTP/1.1\r\nx: "].map(|start| Mutex::new(Stalled::new(tracker.http[0], start)));
    let stallers = [(&idle, IDLE_CONNECTIONS), (&slow, SLOW_CONNECTIONS)];

    let mut clients: Vec<Box<dyn FnMut() + Send>> = Vec::new();
    let over_ipv4 = (2..=4).map(|host| Route::to(tracker.udp[0]).source([127, 0, 0, host]));
    for route in over_ipv4.chain([Route::to(tracker.udp[1])]) {
        clients.push(Box::new(move || udp_clients.udp_round(route)));
    }
    for &addr in &tracker.http {
        let mut connection = Connection::open(addr);
        clients.push(Box::new(move || http_clients.keep_alive_round(&mut connection)));
        clients.push(Box::new(move || http_clients.http_round(addr)));
    }

    let attack = || {
        // The last attacker of each transport uses IPv6.
        scope(|attackers| {
            for seed in 0..UDP_ATTACKERS {
                let target = tracker.udp[usize::from(seed + 1 == UDP_ATTACKERS)];
                attackers.spawn(move || udp::attack(target, seed, datagrams, udp_attackers));
            }
            for seed in 0..HTTP_ATTACKERS {
                let target = tracker.http[usize::from(seed + 1 == HTTP_ATTACKERS)];
                attackers.spawn(move || http::attack(target, seed, requests));
            }
        });
        wait_until("idle and slow connections time out", || {
            let timed_out = tracker.metrics().sum("tidings_http_connections_timed_out_total", &[]);
            timed_out >= (IDLE_CONNECTIONS + SLOW_CONNECTIONS) as f64
                && stallers.iter().all(|(stalled, count)| stalled.lock().closed >= *count)
        });
    };
    let turns = stallers.map(|(stalled, count)| move || stalled.lock().take_turn(count));
    traffic::beside(Duration::from_millis(10), clients, || traffic::beside(Duration::from_millis(100), turns, attack));
    AttackReport { max_slow_lifetime: slow.into_inner().max_lifetime, ..report }
}

#[test]
#[ignore = "needs root, ip"]
fn malformed_traffic_causes_no_client_failures() {
    // Docker hosts track even loopback connections. Outside a namespace, the attack would fill the conntrack table, and
    // the kernel would drop client traffic before it reaches the tracker.
    Namespace::with_loopback().enter(check_malformed_traffic);
}

fn check_malformed_traffic() {
    const UDP: &str = "transport=\"udp\"";
    let (datagrams, requests) = choose((64_000, 6_400), (10_000_000, 1_000_000));
    let tracker = start_tracker();
    let (baseline, _) = tracker.memory();
    let report = run_attack(&tracker, datagrams, requests);
    println!("sent {datagrams} datagrams and {requests} HTTP requests; {:?}", report.udp_attackers);

    let mut figures = Figures::default();
    for (transport, stats) in [("UDP", &report.udp_clients), ("HTTP", &report.http_clients)] {
        figures.check(&format!("{transport} client responses"), stats.responses(), "≥ 100", stats.responses() >= 100);
        figures.within(&format!("{transport} client max latency"), stats.max_latency(), MAX_LATENCY);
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

    let at_start = DATAGRAMS_PER_ROUND * tracker.udp.len() as u64;
    let sent = at_start + report.udp_attackers.sent.load(Relaxed) + report.udp_clients.responses();
    assert_converges("datagrams counted by the tracker", sent, || count("tidings_requests_total", &[UDP]));
    for reason in ["malformed", "foreign_connection_id", "discarded"] {
        let counted = count("tidings_requests_total", &[UDP, &format!("reason=\"{reason}\"")]);
        assert!(counted * 1000 >= datagrams, "the attack produced only {counted} {reason} datagrams");
    }
    assert!(count("tidings_requests_total", &["transport=\"http\"", "outcome=\"invalid\""]) > 0);
    assert!(count("tidings_requests_total", &["transport=\"http\"", "action=\"other\"", "malformed"]) > 0);
    tracker.shut_down();
}
