//! Fair share: no host or prefix can take a node, and large honest hosts fit.
//!
//! Local networks are exempt from most limits, so clients have public addresses, in a network namespace.

mod charges;
mod connections;
mod floods;
mod generator;
mod honest;
mod inputs;
mod members;
mod nodes;
mod spoofing;
mod trial;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::anyhow;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use tidings_testkit::namespace::Namespace;
use tidings_testkit::websocket_client::Client;
use tokio_tungstenite::tungstenite::ClientRequestBuilder;
use tokio_tungstenite::tungstenite::client::client_with_config;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

/// The default of `rate_limit.requests_per_second`.
const REQUESTS_PER_SECOND: u64 = 200;
/// Detects lost replies and is not a latency bound. It is shorter than the node's idle timeouts.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Runs `test` where sockets can bind the addresses for documentation (RFC 5737, RFC 3849) and benchmarks (RFC 2544).
fn with_public_addresses(test: impl FnOnce() + Send) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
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

/// Returns the one of a node's IPv4 and IPv6 addresses that `source` can reach.
fn reachable(frontends: &[SocketAddr], source: IpAddr) -> SocketAddr {
    frontends[usize::from(source.is_ipv6())]
}

fn tcp_socket(source: IpAddr) -> io::Result<Socket> {
    let source = SocketAddr::new(source, 0);
    let socket = Socket::new(Domain::for_address(source), Type::STREAM, None)?;
    socket.bind(&source.into())?;
    socket.set_tcp_nodelay(true)?;
    Ok(socket)
}

fn connect(source: IpAddr, frontends: &[SocketAddr]) -> io::Result<TcpStream> {
    let socket = tcp_socket(source)?;
    socket.connect_timeout(&reachable(frontends, source).into(), TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket.into())
}

/// Upgrades a connection to a WebSocket, with further request headers.
fn upgrade(stream: TcpStream, headers: &[(&str, &str)]) -> anyhow::Result<Client> {
    let mut request = ClientRequestBuilder::new("ws://tracker/announce".parse()?);
    for (name, value) in headers {
        request = request.with_header(*name, *value);
    }
    let config = WebSocketConfig::default().read_buffer_size(4096);
    let (socket, _) = client_with_config(request, stream, Some(config)).map_err(|error| anyhow!("{error}"))?;
    Ok(Client(socket))
}

/// An HTTP connection for many requests.
struct KeptAlive(BufReader<TcpStream>);

impl KeptAlive {
    fn open(source: IpAddr, frontends: &[SocketAddr]) -> Self {
        Self(BufReader::new(connect(source, frontends).unwrap()))
    }

    /// Returns the body of the response, whose status must be 200.
    fn get(&mut self, target: &str) -> Vec<u8> {
        self.0.get_mut().write_all(format!("GET {target} HTTP/1.1\r\nhost: tracker\r\n\r\n").as_bytes()).unwrap();
        let head: Vec<_> = (&mut self.0).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        assert!(head.first().is_some_and(|status| status.starts_with("HTTP/1.1 200")), "{head:?}");
        let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap()];
        self.0.read_exact(&mut body).unwrap();
        body
    }
}
