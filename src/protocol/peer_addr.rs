//! Peer addresses: their canonical form, which of them are private, and what the internet reaches those under.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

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
    #[inline]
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

/// Whether `ip` is a loopback, private (RFC 1918), shared (RFC 6598), unique local or link-local address.
#[inline(always)]
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let [a, b, ..] = ip.octets();
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || (a == 100 && b & 0xc0 == 64)
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Whether a peer in compact form (6 or 18 bytes; BEP 23, BEP 7) has a [private](is_private) address.
#[inline]
pub fn is_private_peer(compact: &[u8]) -> bool {
    match *compact {
        [a @ (10 | 100 | 127 | 169 | 172 | 192), b, c, d, _, _] => is_private([a, b, c, d].into()),
        [0 | 0xfc..=0xfe, ..] => compact.first_chunk::<16>().is_some_and(|ip| is_private((*ip).into())),
        _ => false,
    }
}

/// Whether `ip` is an IPv6 address that is neither private nor routed on the internet (2000::/3), such as Yggdrasil's.
#[inline]
pub(crate) fn is_overlay(ip: IpAddr) -> bool {
    let IpAddr::V6(ip) = ip.to_canonical() else { return false };
    ip.segments()[0] >> 13 != 1 && !ip.is_unspecified() && !is_private(ip.into())
}

/// The public addresses of the tracker's LAN, whose router forwards ports to the peers behind it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExternalAddrs {
    /// Stands for all private IPv4 addresses.
    pub ipv4: Option<Ipv4Addr>,
    /// Stands for all private IPv6 addresses.
    pub ipv6: Option<Ipv6Addr>,
}

impl ExternalAddrs {
    /// Returns the external address of `family`, if there is one.
    #[inline]
    pub fn get(&self, family: Family) -> Option<IpAddr> {
        match family {
            Family::V4 => self.ipv4.map(IpAddr::V4),
            Family::V6 => self.ipv6.map(IpAddr::V6),
        }
    }

    /// Returns the peer that announces `port` from the canonical address `client`.
    ///
    /// A peer keeps its own address, since many can share the external one. The exception is `localhost`, which means
    /// another machine to every other node and client.
    #[inline]
    pub fn peer(&self, client: IpAddr, port: u16) -> PeerAddr {
        let is_localhost = client == Ipv4Addr::LOCALHOST || client == Ipv6Addr::LOCALHOST || client.is_unspecified();
        let ip = if is_localhost { self.instead_of(client) } else { client };
        PeerAddr::new(ip, port)
    }

    /// Returns the address at which the internet reaches the canonical address `client` (BEP 24).
    pub fn public_ip(&self, client: IpAddr) -> IpAddr {
        if is_private(client) || client.is_unspecified() { self.instead_of(client) } else { client }
    }

    /// Returns the external address of the same family, or `client` if there is none.
    #[inline]
    fn instead_of(&self, client: IpAddr) -> IpAddr {
        self.get(Family::of(client)).unwrap_or(client)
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

    proptest::proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn compact_form_agrees_with_the_address(ipv4: [u8; 4], ipv6: [u8; 16]) {
            assert_eq!(is_private_peer(&[&ipv4[..], &[0, 80]].concat()), is_private(ipv4.into()));
            assert_eq!(is_private_peer(&[&ipv6[..], &[0, 80]].concat()), is_private(ipv6.into()));
        }
    }

    #[test]
    fn classifies_private_addresses() {
        for private in
            ["127.0.0.1", "10.1.2.3", "192.168.1.1", "169.254.0.1", "100.64.0.1", "::1", "fd00::1", "fe80::1"]
        {
            assert!(is_private(private.parse().unwrap()), "{private}");
        }
        for public in ["8.8.8.8", "100.128.0.1", "2001:db8::1", "::ffff:8.8.8.8"] {
            assert!(!is_private(public.parse().unwrap()), "{public}");
        }
    }

    const EXTERNAL: ExternalAddrs = ExternalAddrs {
        ipv4: Some(Ipv4Addr::new(203, 0, 113, 7)),
        ipv6: Some(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 7)),
    };

    #[test]
    fn only_localhost_is_stored_under_the_external_address() {
        for [client, stored, public] in [
            ["127.0.0.1", "203.0.113.7", "203.0.113.7"],
            ["::1", "2001:db8::7", "2001:db8::7"],
            ["10.9.0.1", "10.9.0.1", "203.0.113.7"],
            ["fd00::1", "fd00::1", "2001:db8::7"],
            ["198.51.100.1", "198.51.100.1", "198.51.100.1"],
        ] {
            let client: IpAddr = client.parse().unwrap();
            assert_eq!(EXTERNAL.peer(client, 80).ip().to_string(), stored);
            assert_eq!(EXTERNAL.public_ip(client).to_string(), public);
            assert_eq!(ExternalAddrs::default().peer(client, 80).ip(), client);
        }
    }
}
