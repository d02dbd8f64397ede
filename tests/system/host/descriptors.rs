//! Low and exhausted file descriptor limits.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::{shell_command, unique_address};

/// Enough datagrams to keep a socket readable for many consecutive batches.
const BURST_SIZE: usize = 20_000;
/// Longer than the listeners' accept backoff, so that they retry during the burst.
const PAUSE_DURATION: Duration = Duration::from_millis(100);

/// Sends connect requests without reading the replies.
fn burst(tracker: SocketAddr) {
    let socket = UdpSocket::bind((tracker.ip(), 0)).unwrap();
    let connect = [&0x417_2710_1980u64.to_be_bytes()[..], &[0; 8]].concat();
    for _ in 0..BURST_SIZE {
        // Overflowing the receive buffer is expected.
        let _ = socket.send_to(&connect, tracker);
    }
}

#[test]
#[ignore = "slow"]
fn serves_udp_without_free_descriptors() {
    let tracker = TrackerProcess::start(&["announce.threads=1".into()]);
    tracker.exhaust_descriptors();
    // These wait in the backlog and consume any descriptor that is freed.
    let idle: Vec<TcpStream> = (0..8).map(|_| TcpStream::connect(tracker.http[0]).unwrap()).collect();
    // A connection enters the backlog with its first byte.
    for mut stream in idle.iter() {
        std::io::Write::write_all(&mut stream, b"G").unwrap();
    }

    for port in 1001..=1005 {
        tracker.signal(Signal::STOP);
        for addr in tracker.udp.iter() {
            burst(*addr);
        }
        std::thread::sleep(PAUSE_DURATION);
        tracker.signal(Signal::CONT);
        for addr in &tracker.udp {
            let reply = Client::new(*addr).announce(&leecher(port));
            assert_eq!(reply.leechers, u32::from(port - 1000), "{addr}");
        }
    }
}

/// Starts a tracker after a `ulimit` command. HTTP and the admin API use the two ports following the UDP port.
fn limited(ulimit: &str, udp: SocketAddr) -> Process {
    let addr = |after: u16| SocketAddr::new(udp.ip(), udp.port() + after);
    let mut command = shell_command(ulimit);
    let http = format!("announce.http_listen=[\"{}\"]", addr(1));
    let admin = format!("admin.listen={}", addr(2));
    command.arg("serve").settings([&format!("announce.udp_listen=[\"{udp}\"]"), &http, &admin, "announce.threads=1"]);
    let tracker = Process::spawn(command);
    tracker.wait_until("the tracker is ready", || http::is_ok(addr(2), "/readyz"));
    tracker
}

fn metrics(udp: SocketAddr) -> Metrics {
    Metrics::parse(&http::get(SocketAddr::new(udp.ip(), udp.port() + 2), "/metrics").text())
}

#[test]
#[ignore = "needs root"]
fn raises_soft_limit_to_hard_limit() {
    let udp = unique_address(7100);
    let tracker = limited("ulimit -n 20000; ulimit -Sn 64", udp);
    assert_eq!(metrics(udp).sum("process_max_fds", &[]), 20_000.0);
    assert!(!tracker.log().contains("limits.max_http_connections"), "{}", tracker.log());
}

#[test]
#[ignore = "slow"]
fn connection_limit_reserves_descriptors() {
    let udp = unique_address(7200);
    let tracker = limited("ulimit -n 200", udp);
    assert!(tracker.log().contains("lowered limits.max_http_connections from 16384 to 100"), "{}", tracker.log());
    let http = SocketAddr::new(udp.ip(), udp.port() + 1);
    let _idle: Vec<TcpStream> = (0..250).map(|_| TcpStream::connect(http).unwrap()).collect();
    // Each excess connection evicts the oldest one.
    let gone = |metrics: &Metrics| metrics.sum("tidings_requests_total", &["evicted"]);
    wait_until("150 connections are closed", || gone(&metrics(udp)) >= 150.0);
    assert_eq!(metrics(udp).sum("tidings_requests_total", &["accept_failed"]), 0.0);
    assert_eq!(Client::new(udp).announce(&leecher(1001)).leechers, 1);
}
