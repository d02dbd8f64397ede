//! IPv4-only and IPv6-only hosts, simulated with network namespaces.

use std::fs;
use std::net::SocketAddr;

use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_until;

use super::Process;

/// Asserts that a tracker with default settings serves on `ip` and logs `line` exactly once.
fn serves(namespace: &Namespace, ip: &str, line: &str) {
    let tracker = Process::in_namespace(namespace, &[]);
    let addr = |port: u16| -> SocketAddr { format!("{ip}:{port}").parse().unwrap() };
    wait_until("the tracker is ready", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        namespace.enter(|| http::send(addr(7070), "GET /readyz", "").is_ok_and(|reply| reply.status == 200))
    });
    namespace.enter(|| {
        assert_eq!(Client::new(addr(6969)).announce(&leecher(1)).leechers, 1);
        assert!(http::announce(addr(6969), &[7; 20], 1, "").contains(b"8:interval"));
    });
    let status = namespace.command(&tidings_testkit::binary::binary()).arg("status").output().unwrap();
    assert!(status.status.success(), "{status:?}");
    let log = tracker.log();
    assert_eq!(log.lines().filter(|found| found.contains(line)).count(), 1, "{log}");
}

#[test]
#[ignore = "needs root, ip"]
fn defaults_work_without_ipv6() {
    let host = Namespace::create();
    host.enter(|| fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap());
    host.ip(&["link", "set", "lo", "up"]);
    serves(&host, "127.0.0.1", "this host has no IPv6 address: clients cannot use [::]:6969");
}

#[test]
#[ignore = "needs root, ip"]
fn defaults_work_without_ipv4() {
    let host = Namespace::create();
    host.ip(&["link", "set", "lo", "up"]);
    host.ip(&["addr", "del", "127.0.0.1/8", "dev", "lo"]);
    serves(&host, "[::1]", "this host has no IPv4 address: clients cannot use 0.0.0.0:6969");
}
