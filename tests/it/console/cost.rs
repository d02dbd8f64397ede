//! What it costs a node when operators look at it. The quick form only checks that it works; `tests/acceptance console` measures.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use tidings_testkit::compared::{Compared, finish_load, move_to_core, spawn_load};
use tidings_testkit::figures::{Figures, choose, cores};
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

use super::pages::open_stream;

/// Makes the requests of a browser with the overview, and of `tidings top`.
fn look(ops: SocketAddr, until: &AtomicBool) {
    scope(|threads| {
        threads.spawn(|| {
            let mut buffer = [0; 65_536];
            while !until.load(Relaxed) {
                let mut stream = open_stream(ops, "");
                // A stream ends after some seconds, and the browser then opens the next.
                while !until.load(Relaxed) && stream.read(&mut buffer).is_ok_and(|read| read > 0) {}
            }
        });
        while !until.load(Relaxed) {
            assert_eq!(http::get(ops, "/api/v1/nodes").status, 200);
            sleep(Duration::from_secs(1));
        }
    });
}

/// The share of a core that a node uses while nothing is announced. Under load, replies per CPU second would vary by a tenth
/// between measurements, which would hide this cost.
fn spent(tracker: &TrackerProcess, seconds: u64) -> f64 {
    let cpu = || tracker.metrics().sum("process_cpu_seconds_total", &[]);
    let before = cpu();
    sleep(Duration::from_secs(seconds));
    (cpu() - before) / seconds as f64
}

#[test]
fn onlookers_cost_announces_nothing() {
    let (cores, seconds) = (cores(), choose(1, 15));
    move_to_core(cores[1]);
    let population = choose("--swarms 100 --peers 2000", "--swarms 100000 --peers 500000");
    let tracker = TrackerProcess::start_with(cores[0], &["announce.threads=1".to_owned()], &[]);
    let tracker = Compared::new(tracker, cores[1], population, seconds).tracker;

    let spent = || spent(&tracker, seconds);
    let alone = spent();
    let done = AtomicBool::new(false);
    let watched = scope(|threads| {
        threads.spawn(|| look(tracker.ops, &done));
        let spent = spent();
        done.store(true, Relaxed);
        spent
    });
    let share = (watched - alone).max(0.0);
    let mut figures = Figures::default();
    let value = format!("{:.2} % of a core ({:.2} % without them)", share * 100.0, alone * 100.0);
    figures.timing("what the console and top cost a node", value, "≤ 2 %", share <= 0.02);
    figures.verdict();
}

/// Connections that stay open after one request, 1,000 from each address.
fn connections(tracker: SocketAddr, count: usize) -> Vec<TcpStream> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let open = |at: usize| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let own = Ipv4Addr::new(127, 0, 3, (at / 1000) as u8 + 1);
        socket.bind(&SocketAddr::from((own, 0)).into()).unwrap();
        socket.connect(&tracker.into()).unwrap();
        let mut stream = TcpStream::from(socket);
        stream.write_all(b"GET / HTTP/1.1\r\nhost: tracker\r\n\r\n").unwrap();
        stream
    };
    (0..count).map(open).collect()
}

/// Scrapes a second while their cost is measured; a single one would be lost in the noise.
const SCRAPES: u64 = 20;

/// Replies per CPU second with one scrape a second, divided by those without scrapes, calculated from [`SCRAPES`] a second. The
/// tracker is under a constant load, and windows with and without scrapes alternate, because the cost of a reply varies from
/// minute to minute.
fn with_and_without_scrapes(tracker: &TrackerProcess, windows: u64, length: Duration) -> f64 {
    let counters = || {
        let metrics = tracker.metrics();
        ["tidings_udp_replies_total", "process_cpu_seconds_total"].map(|name| metrics.sum(name, &[]))
    };
    let [idle, _] = counters();
    wait_until("the load has begun", || counters()[0] > idle + 100.0);
    let mut totals = [[0.0; 2]; 2];
    let mut before = counters();
    for window in 0..windows {
        // With, without, without, with: so a slow drift affects both alike.
        let scraped = window % 4 == 0 || window % 4 == 3;
        if scraped {
            for _ in 0..length.as_secs() * SCRAPES {
                sleep(Duration::from_millis(1000 / SCRAPES));
                assert_eq!(http::get(tracker.ops, "/metrics").status, 200);
            }
        } else {
            sleep(length);
        }
        let after = counters();
        for (total, (after, before)) in totals[usize::from(scraped)].iter_mut().zip(after.iter().zip(before)) {
            *total += after - before;
        }
        before = after;
    }
    let [without, with] = totals.map(|[replies, seconds]| replies / seconds.max(0.01));
    println!("{:.3} with {SCRAPES} scrapes a second", with / without);
    1.0 - (1.0 - with / without) / SCRAPES as f64
}

#[test]
fn the_metrics_of_a_full_node_come_at_once() {
    let (cores, count) = (cores(), choose(100, 16_384));
    move_to_core(cores[1]);
    let (peers, swarms, needed) = choose((2000, 100, 1000.0), (16_000_000, 1_000_000, 1e7));
    let settings = ["announce.threads=1", "limits.http_idle=3600", "limits.peers=20000000"];
    let tracker = TrackerProcess::start_with(cores[0], &settings.map(str::to_owned), &[]);
    let population = format!("--sources 512 --swarms {swarms} --peers {peers}");
    let mut tracker = Compared::new(tracker, cores[1], &population, choose(1, 30));
    let held = |tracker: &Compared| tracker.tracker.metrics().sum("tidings_peers", &[]);
    for _ in 0..40 {
        if held(&tracker) < needed {
            tracker.measure(cores[1], &population, choose(1, 15));
        }
    }
    let (held, ops) = (held(&tracker), tracker.tracker.ops);
    let connections = connections(tracker.tracker.http[0], count);
    let open = || tracker.tracker.metrics().sum("tidings_http_connections", &[]);
    wait_until("all connections are accepted", || open() >= count as f64);

    let mut took: Vec<Duration> = (0..choose(20, 500))
        .map(|_| {
            let began = Instant::now();
            assert_eq!(http::get(ops, "/metrics").status, 200);
            began.elapsed()
        })
        .collect();
    took.sort_unstable();
    let slow = took[took.len() * 99 / 100];
    let (windows, length) = choose((2, 1), (60, 2));
    let population = format!("{population} --duration {}s", windows * length + 2);
    let load = spawn_load(cores[1], &tracker.tracker, &population);
    let ratio = with_and_without_scrapes(&tracker.tracker, windows, Duration::from_secs(length));
    finish_load(load);
    drop(connections);

    let mut figures = Figures::default();
    figures.row("peers that the node holds", held, format!("≥ {needed}"), held >= needed);
    let value =
        format!("{:.1} ms, median {:.1} ms", slow.as_secs_f64() * 1e3, took[took.len() / 2].as_secs_f64() * 1e3);
    figures.timing("time for /metrics (99 %)", value, "≤ 20 ms", slow <= Duration::from_millis(20));
    let name = "replies per CPU second with a scrape each second ÷ without";
    figures.timing(name, format!("{ratio:.3}"), "≥ 0.99", ratio >= 0.99);
    figures.verdict();
}
