//! IPv4-only and IPv6-only hosts, simulated with network namespaces.

use std::fs;
use std::net::SocketAddr;

use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::Run;
use tidings_testkit::udp_client::{Client, leecher};

use super::serve_in;

/// Asserts that a tracker with default settings serves on `ip` and logs `line` exactly once.
fn serves(namespace: &Namespace, ip: &str, line: &str) {
    let tracker = serve_in(namespace, &[]);
    let addr = |port: u16| -> SocketAddr { format!("{ip}:{port}").parse().unwrap() };
    tracker.wait_until("the tracker is ready", || namespace.enter(|| http::is_ok(addr(7070), "/readyz")));
    namespace.enter(|| {
        assert_eq!(Client::new(addr(6969)).announce(&leecher(1001)).leechers, 1);
        assert!(http::announce(addr(6969), &[7; 20], 1, "").contains(b"8:interval"));
    });
    namespace.command(&tidings_testkit::binary::binary()).arg("status").succeed();
    let log = tracker.log();
    assert_eq!(log.lines().filter(|found| found.contains(line)).count(), 1, "{log}");
}

#[test]
#[ignore = "needs root, ip"]
fn defaults_work_without_ipv6() {
    let host = Namespace::with_loopback();
    host.enter(|| fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap());
    serves(&host, "127.0.0.1", "this host has no IPv6 address: clients cannot use [::]:6969");
}

#[test]
#[ignore = "needs root, ip"]
fn defaults_work_without_ipv4() {
    let host = Namespace::with_loopback();
    host.ip(&["addr", "del", "127.0.0.1/8", "dev", "lo"]);
    serves(&host, "[::1]", "this host has no IPv4 address: clients cannot use 0.0.0.0:6969");
}
