//! Hostile traffic.
//!
//! [`Forge`] makes malformed input. [`udp`] and [`http`] send it and check how the tracker reacts. [`Generator`] floods
//! a node with a mix of [`inputs`], malformed and valid.

#![expect(clippy::disallowed_methods, reason = "attacks in real time")]

mod forge;
mod generator;
pub mod http;
pub mod inputs;
pub mod udp;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection};
use socket2::{Domain, Protocol, Socket, Type};

pub use self::forge::Forge;
pub use self::generator::{Generator, Part};

/// The WebRTC swarms that attackers share with honest clients.
///
/// One for each way in which a seeder and a newcomer can involve the attacked node.
pub const WEBRTC_SWARMS: [&str; 3] = ["on the node", "from the node", "to the node"];

const SWARMS: usize = 23;

/// Returns the info hash of one of the UDP and HTTP swarms that attackers share with honest clients.
pub fn swarm(number: usize) -> [u8; 20] {
    [1 + (number % SWARMS) as u8; 20]
}

/// How clients reach a node.
#[derive(Clone)]
pub struct Target {
    /// The IPv4 and the IPv6 address, for UDP and TCP.
    pub frontends: [SocketAddr; 2],
    /// Trusts the node's certificate for `localhost`.
    pub tls: Arc<ClientConfig>,
}

impl Target {
    /// Begins a TLS handshake.
    pub fn tls(&self) -> ClientConnection {
        ClientConnection::new(self.tls.clone(), "localhost".try_into().unwrap()).unwrap()
    }
}

/// Returns the one of a node's IPv4 and IPv6 addresses that `source` can reach.
pub fn reachable(frontends: &[SocketAddr], source: IpAddr) -> SocketAddr {
    frontends[usize::from(source.is_ipv6())]
}

/// The source port of every [`packet`].
const SOURCE_PORT: u16 = 4000;

/// Opens a socket that sends each [`packet`] as it is.
pub fn raw_socket() -> Socket {
    Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255))).unwrap()
}

/// Builds an IPv4 packet (RFC 791) without a UDP checksum. The kernel fills in the IP length and header checksum.
pub fn packet(source: Ipv4Addr, target: SocketAddr, data: &[u8]) -> Vec<u8> {
    let SocketAddr::V4(target) = target else { unreachable!("the flood is IPv4 only") };
    let length = u16::try_from(8 + data.len()).unwrap();
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0];
    packet.extend(source.octets());
    packet.extend(target.ip().octets());
    packet.extend([SOURCE_PORT, target.port(), length, 0].map(u16::to_be_bytes).as_flattened());
    packet.extend(data);
    packet
}
