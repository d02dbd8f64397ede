//! Canonical peer addresses.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// An IP address family. Each family has its own swarms and its own compact peer format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4: 4 bytes of address and 2 of port.
    V4,
    /// IPv6: 16 bytes of address and 2 of port.
    V6,
}

impl Family {
    /// Returns the family of `ip`, which should be canonical: an IPv4-mapped address counts as IPv6.
    pub const fn of(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// Returns IPv6 for IPv4, and the reverse.
    pub const fn other(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
        }
    }

    /// Size of one compact peer, in bytes (BEP 23, BEP 7).
    pub const fn stride(self) -> usize {
        match self {
            Self::V4 => 6,
            Self::V6 => 18,
        }
    }

    /// The value of the metric label `family`.
    pub const fn label(self) -> &'static str {
        match self {
            Self::V4 => "ipv4",
            Self::V6 => "ipv6",
        }
    }
}

/// The canonical IP address and port that identify a peer.
///
/// The peer id is not part of the identity, because clients vary it by connection, port and torrent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerAddr {
    ip: IpAddr,
    port: u16,
}

impl PeerAddr {
    /// Creates a peer address, converting an IPv4-mapped IPv6 address to IPv4.
    pub fn new(ip: IpAddr, port: u16) -> Self {
        Self { ip: ip.to_canonical(), port }
    }

    /// The canonical IP address.
    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    /// The port on which the peer accepts connections.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether others can connect to the peer. Behind a proxy, BiglyBT announces port 0 and libtorrent port 1 (trap 13).
    /// A CDN can make up addresses in the reserved 240.0.0.0/4 (RFC 1112) for its IPv6 clients.
    pub fn accepts_connections(&self) -> bool {
        self.port > 1 && !matches!(self.ip, IpAddr::V4(ip) if ip.octets()[0] >= 240)
    }

    /// The family of the canonical address.
    pub fn family(&self) -> Family {
        Family::of(self.ip)
    }
}

impl From<SocketAddr> for PeerAddr {
    fn from(addr: SocketAddr) -> Self {
        Self::new(addr.ip(), addr.port())
    }
}

impl From<PeerAddr> for SocketAddr {
    fn from(addr: PeerAddr) -> Self {
        Self::new(addr.ip, addr.port)
    }
}

impl fmt::Debug for PeerAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        SocketAddr::from(*self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_addresses_accept_no_connections() {
        let accepts = |ip: &str| PeerAddr::new(ip.parse().unwrap(), 6881).accepts_connections();
        assert_eq!(
            ["223.255.255.1", "240.0.0.1", "::ffff:250.1.2.3", "f000::1"].map(accepts),
            [true, false, false, true]
        );
    }
}
