//! CPU cost of the console, `tidings top` and metrics scrapes.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use tidings_testkit::comparison::{Work, finish_load, pin_to_core, spawn_load};
use tidings_testkit::figures::{Figures, cores};
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

use super::pages::open_stream;

/// Simulates an open overview page and a running `tidings top`.
fn simulate_viewers(admin: SocketAddr, until: &AtomicBool) {
    scope(|threads| {
        threads.spawn(|| {
            let mut buffer = [0; 65_536];
            while !until.load(Relaxed) {
                let mut stream = open_stream(admin, "");
                // Reconnect when the stream ends, as a browser does.
                while !until.load(Relaxed) && stream.read(&mut buffer).is_ok_and(|read| read > 0) {}
            }
        });
        while !until.load(Relaxed) {
            assert_eq!(http::get(admin, "/api/v1/nodes").status, 200);
            sleep(Duration::from_secs(1));
        }
    });
}

/// Measures the fraction of a core that an idle node uses. Under load, 10 % of noise would hide the cost of viewers.
fn cpu_usage(tracker: &TrackerProcess, seconds: u64) -> f64 {
    let cpu = || tracker.metrics().sum("process_cpu_seconds_total", &[]);
    let before = cpu();
    sleep(Duration::from_secs(seconds));
    (cpu() - before) / seconds as f64
}

#[test]
#[ignore = "acceptance"]
fn console_and_top_use_little_cpu() {
    let cores = cores();
    let seconds = 15;
    pin_to_core(cores[1]);
    let population = "--swarms 100000 --peers 500000";
    let tracker = TrackerProcess::start_with(cores[0], &["announce.threads=1".to_owned()], &[]);
    Work::measure(&tracker, population, seconds);

    let cpu_usage = || cpu_usage(&tracker, seconds);
    let alone = cpu_usage();
    let done = AtomicBool::new(false);
    let watched = scope(|threads| {
        threads.spawn(|| simulate_viewers(tracker.admin, &done));
        let cpu_usage = cpu_usage();
        done.store(true, Relaxed);
        cpu_usage
    });
    let share = (watched - alone).max(0.0);
    let mut figures = Figures::default();
    let value = format!("{:.2} % of a core ({:.2} % without them)", share * 100.0, alone * 100.0);
    figures.timing("CPU cost of the console and top", value, "≤ 2 %", share <= 0.02);
    figures.assert_passed();
}

/// Opens keep-alive connections, 1,000 per source address.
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

/// The cost of a single scrape per second would be lost in the noise.
const SCRAPES_PER_SECOND: u64 = 20;

/// Returns the ratio of replies per CPU second with and without one scrape per second, extrapolated from
/// [`SCRAPES_PER_SECOND`]. Windows with and without scrapes alternate under constant load, as the cost of a reply
/// drifts.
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
        // ABBA order cancels a linear drift.
        let scraped = window % 4 == 0 || window % 4 == 3;
        if scraped {
            for _ in 0..length.as_secs() * SCRAPES_PER_SECOND {
                sleep(Duration::from_millis(1000 / SCRAPES_PER_SECOND));
                assert_eq!(http::get(tracker.admin, "/metrics").status, 200);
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
    println!("{:.3} with {SCRAPES_PER_SECOND} scrapes a second", with / without);
    1.0 - (1.0 - with / without) / SCRAPES_PER_SECOND as f64
}

#[test]
#[ignore = "acceptance"]
fn scraping_a_full_node_is_cheap() {
    let cores = cores();
    let count = 16_384;
    pin_to_core(cores[1]);
    let peers = 16_000_000;
    let swarms = 1_000_000;
    let needed = 1e7;
    let settings = ["announce.threads=1", "limits.http_idle_timeout=3600s", "limits.max_peers=20000000"];
    let tracker = TrackerProcess::start_with(cores[0], &settings.map(str::to_owned), &[]);
    let population = format!("--sources 512 --swarms {swarms} --peers {peers}");
    Work::measure(&tracker, &population, 30);
    let held = |tracker: &TrackerProcess| tracker.metrics().sum("tidings_peers", &[]);
    for _ in 0..40 {
        if held(&tracker) < needed {
            Work::measure(&tracker, &population, 15);
        }
    }
    let held = held(&tracker);
    let admin = tracker.admin;
    let connections = connections(tracker.http[0], count);
    let open = || tracker.metrics().sum("tidings_http_connections", &[]);
    wait_until("all connections are accepted", || open() >= count as f64);

    let mut elapsed: Vec<Duration> = (0..500)
        .map(|_| {
            let start = Instant::now();
            assert_eq!(http::get(admin, "/metrics").status, 200);
            start.elapsed()
        })
        .collect();
    elapsed.sort_unstable();
    let slow = elapsed[elapsed.len() * 99 / 100];
    let windows = 60;
    let length = 2;
    let population = format!("{population} --duration {}s", windows * length + 2);
    let load = spawn_load(&tracker, &population);
    let ratio = with_and_without_scrapes(&tracker, windows, Duration::from_secs(length));
    finish_load(load);
    drop(connections);

    let mut figures = Figures::default();
    figures.check("stored peers", held, format!("≥ {needed}"), held >= needed);
    let value =
        format!("{:.1} ms, median {:.1} ms", slow.as_secs_f64() * 1e3, elapsed[elapsed.len() / 2].as_secs_f64() * 1e3);
    figures.timing("/metrics latency (p99)", value, "≤ 20 ms", slow <= Duration::from_millis(20));
    let name = "replies per CPU second with a scrape each second ÷ without";
    figures.timing(name, format!("{ratio:.3}"), "≥ 0.99", ratio >= 0.99);
    figures.assert_passed();
}
