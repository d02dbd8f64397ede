//! The public addresses under which the internet reaches peers that have private ones.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::{Family, PeerAddr, is_private};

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
