//! A node whose network interfaces go down or are removed.

use std::net::UdpSocket;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::namespace::Namespace;
use tidings_testkit::wait::wait_until;

use super::{EPHEMERAL_PORTS, responds, serve_in};

/// Longer than the interval at which the node checks its interfaces.
const CHECK_TIME: Duration = Duration::from_secs(3);

#[test]
#[ignore = "needs root, ip"]
fn exits_only_when_the_last_interface_is_removed() {
    let host = Namespace::with_loopback();
    for (name, network) in [("first", "192.0.2"), ("second", "198.51.100")] {
        let peer = format!("{name}-peer");
        host.ip(&["link", "add", name, "type", "veth", "peer", "name", &peer]);
        host.ip(&["address", "add", &format!("{network}.1/24"), "dev", name]);
        host.ip(&["link", "set", name, "up"]);
        host.ip(&["link", "set", &peer, "up"]);
        host.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"", format!("{network}.2:9")).unwrap());
    }
    let node = serve_in(&host, &[]);
    let local = serve_in(&host, &EPHEMERAL_PORTS);
    wait_until("the node serves", || host.enter(|| responds("127.0.0.1:6969".parse().unwrap())));

    host.ip(&["link", "delete", "first"]);
    host.ip(&["link", "set", "second", "down"]);
    host.ip(&["address", "flush", "dev", "second"]);
    sleep(CHECK_TIME);
    assert!(node.is_alive(), "{}", node.log());

    host.ip(&["link", "delete", "second"]);
    assert_eq!(node.wait().code(), Some(1));
    assert!(node.log().contains("all network interfaces were removed"), "{}", node.log());
    sleep(CHECK_TIME);
    assert!(local.is_alive(), "a node on loopback needs no interface: {}", local.log());
}
