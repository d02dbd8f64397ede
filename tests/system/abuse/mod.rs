//! Fair share: no host or prefix can take a node, and large honest hosts fit.
//!
//! Local networks are exempt from most limits, so clients have public addresses, in a network namespace.

mod charges;
mod connections;
mod floods;
mod honest;
mod members;
mod nodes;
mod spoofing;
mod trial;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use tidings_testkit::hostile::reachable;
use tidings_testkit::http::Connection;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::raise_descriptor_limit;
use tidings_testkit::route::Route;
use tidings_testkit::websocket_client::Client;

/// The default of `rate_limit.requests_per_second`.
const REQUESTS_PER_SECOND: u64 = 200;
/// Detects lost replies and is not a latency bound. It is shorter than the node's idle timeouts.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Runs `test` where sockets can bind the addresses for documentation (RFC 5737, RFC 3849) and benchmarks (RFC 2544).
fn with_public_addresses(test: impl FnOnce() + Send) {
    raise_descriptor_limit();
    let namespace = Namespace::create();
    // With the MTU of loopback, each socket would start with megabytes of buffer, which hide unread replies from the node.
    namespace.ip(&["link", "set", "lo", "mtu", "1500", "up"]);
    for network in ["198.18.0.0/15", "203.0.113.0/24", "2001:db8::/32"] {
        namespace.ip(&["route", "add", "local", network, "dev", "lo"]);
    }
    namespace.sysctl(&["net.ipv6.ip_nonlocal_bind=1"]);
    namespace.enter(test);
}

/// Returns one of the hosts of a /24.
fn in_slash_24(number: usize) -> IpAddr {
    Ipv4Addr::new(203, 0, 113, 1 + (number % 254) as u8).into()
}

/// Returns one of the hosts of a /48.
fn in_slash_48(number: usize) -> IpAddr {
    Ipv6Addr::new(0x2001, 0xdb8, 0xbad, number as u16, 0, 0, 0, 1).into()
}

/// Returns a host in one of 512 other IPv4 prefixes.
fn honest_ipv4(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18 + (number / 256 % 2) as u8, number as u8, 1)
}

/// Returns a host in another prefix, of each family in turn.
fn honest_host(number: usize) -> IpAddr {
    if number.is_multiple_of(2) {
        honest_ipv4(number).into()
    } else {
        Ipv6Addr::new(0x2001, 0xdb8, 0x1000 | number as u16, 0, 0, 0, 0, 1).into()
    }
}

fn connect(source: IpAddr, frontends: &[SocketAddr]) -> io::Result<TcpStream> {
    Route::to(reachable(frontends, source)).source(source).timeout(TIMEOUT).tcp()
}

/// Upgrades a connection to a WebSocket, with further request headers.
fn upgrade(stream: TcpStream, headers: &[(&str, &str)]) -> anyhow::Result<Client> {
    Ok(Client::over(stream, "ws://tracker/announce", headers)?)
}

/// Sends a request on a persistent connection, and returns the body of the response, whose status must be 200.
fn get(connection: &mut Connection, target: &str) -> Vec<u8> {
    let reply = connection.get(target);
    assert!(reply.status == 200 && reply.header("content-length").is_some(), "{}", reply.head);
    reply.body
}
