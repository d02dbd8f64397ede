//! CPU cost of the console, `tidings top` and metrics scrapes.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use tidings_testkit::console::open_stream;
use tidings_testkit::http;
use tidings_testkit::load_report::finish;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

use crate::comparison::{POPULATION, Work};
use crate::processes::{spawn_load, start_tracker};

pub fn run() {
    measure_viewers();
    measure_scrapes();
}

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

fn measure_viewers() {
    let seconds = 15;
    let tracker = start_tracker(&[]);
    Work::measure(&tracker, POPULATION, seconds);

    let cpu_usage = || cpu_usage(&tracker, seconds);
    let alone = cpu_usage();
    let done = AtomicBool::new(false);
    let watched = scope(|threads| {
        threads.spawn(|| simulate_viewers(tracker.admin, &done));
        let cpu_usage = cpu_usage();
        done.store(true, Relaxed);
        cpu_usage
    });
    println!("idle node: {:.2} % of a core with the console and top, {:.2} % without", watched * 100.0, alone * 100.0);
}

/// Opens keep-alive connections, 1,000 per source address.
fn connections(tracker: SocketAddr, count: usize) -> Vec<TcpStream> {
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

/// Scrapes a node with over 10 million peers and many connections.
fn measure_scrapes() {
    let count = 16_384;
    let needed = 1e7;
    let tracker = start_tracker(&["limits.http_idle_timeout=3600s", "limits.max_peers=20000000"]);
    let population = "--sources 512 --swarms 1000000 --peers 16000000";
    Work::measure(&tracker, population, 30);
    let held = |tracker: &TrackerProcess| tracker.metrics().sum("tidings_peers", &[]);
    for _ in 0..40 {
        if held(&tracker) < needed {
            Work::measure(&tracker, population, 15);
        }
    }
    let held = held(&tracker);
    assert!(held >= needed, "the node has only {held} peers");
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
    let load = spawn_load(tracker.udp[0], &population);
    let ratio = with_and_without_scrapes(&tracker, windows, Duration::from_secs(length));
    finish(load);
    drop(connections);

    println!("/metrics latency with {held} peers: median {:.1?}, p99 {slow:.1?}", elapsed[elapsed.len() / 2]);
    println!("replies per CPU second with a scrape each second: {ratio:.3} of those without");
}
