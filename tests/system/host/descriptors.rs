//! A tracker that has few file descriptors, or none left.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::{Started, after, own_address, set};

/// Datagrams of a burst: enough to keep a socket busy for many rounds without a pause.
const BURST: usize = 20_000;
/// Longer than listeners pause after a failed accept, so that they try again during the burst.
const PAUSE: Duration = Duration::from_millis(100);

/// Connect requests whose replies are not read.
fn burst(tracker: SocketAddr) {
    let socket = UdpSocket::bind((tracker.ip(), 0)).unwrap();
    let connect = [&0x417_2710_1980u64.to_be_bytes()[..], &[0; 8]].concat();
    for _ in 0..BURST {
        // What does not fit into the receive buffer is dropped.
        let _ = socket.send_to(&connect, tracker);
    }
}

#[test]
fn udp_clients_are_answered_when_no_descriptor_is_left() {
    let tracker = TrackerProcess::start(&["announce.threads=1".into()]);
    tracker.exhaust_descriptors();
    // These wait to be accepted, and take every descriptor that becomes free.
    let _idle: Vec<TcpStream> = (0..8).map(|_| TcpStream::connect(tracker.http[0]).unwrap()).collect();

    for port in 1..=5 {
        tracker.signal(Signal::STOP);
        tracker.udp.iter().for_each(|addr| burst(*addr));
        std::thread::sleep(PAUSE);
        tracker.signal(Signal::CONT);
        for addr in &tracker.udp {
            let reply = Client::new(*addr).announce(&leecher(port));
            assert_eq!(reply.leechers, u32::from(port), "{addr}");
        }
    }
}

/// Starts a tracker under this limit on open files. HTTP and operations are at the two ports after that of UDP.
fn limited(ulimit: &str, udp: SocketAddr) -> Started {
    let addr = |after: u16| SocketAddr::new(udp.ip(), udp.port() + after);
    let mut command = after(ulimit);
    let (http, ops) = (format!("announce.http=[\"{}\"]", addr(1)), format!("ops.listen={}", addr(2)));
    set(command.arg("serve"), &[&format!("announce.udp=[\"{udp}\"]"), &http, &ops, "announce.threads=1"]);
    let tracker = Started::spawn(command);
    wait_until("the tracker is ready", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        http::send(addr(2), "GET /readyz", "").is_ok_and(|reply| reply.status == 200)
    });
    tracker
}

fn metrics(udp: SocketAddr) -> Metrics {
    Metrics::parse(&http::get(SocketAddr::new(udp.ip(), udp.port() + 2), "/metrics").text())
}

#[test]
fn the_soft_limit_is_raised_to_the_hard_one() {
    let udp = own_address(7100);
    let tracker = limited("ulimit -n 20000; ulimit -Sn 64", udp);
    assert_eq!(metrics(udp).sum("process_max_fds", &[]), 20_000.0);
    assert!(!tracker.log().contains("limits.http_connections"), "{}", tracker.log());
}

#[test]
fn connections_leave_descriptors_for_everything_else() {
    let udp = own_address(7200);
    let tracker = limited("ulimit -n 200", udp);
    assert!(tracker.log().contains("limits.http_connections is 100 instead of 16384"), "{}", tracker.log());
    let http = SocketAddr::new(udp.ip(), udp.port() + 1);
    let _idle: Vec<TcpStream> = (0..250).map(|_| TcpStream::connect(http).unwrap()).collect();
    // Each connection above the limit replaces the oldest one, or is refused if even that one has only just come.
    let gone = |metrics: &Metrics| {
        ["evicted", "refused"]
            .map(|how| metrics.sum(&format!("tidings_http_connections_{how}_total"), &[]))
            .iter()
            .sum::<f64>()
    };
    wait_until("150 have gone", || gone(&metrics(udp)) >= 150.0);
    assert_eq!(metrics(udp).sum("tidings_http_accept_errors_total", &[]), 0.0);
    assert_eq!(Client::new(udp).announce(&leecher(1)).leechers, 1);
}
