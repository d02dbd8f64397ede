//! The units among which a tracker shares its resources: hosts, and the prefixes that contain them.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use crate::peer_addr::is_overlay;
use crate::{ExternalAddrs, Family, is_private, is_private_peer};

/// How many hosts' shares one prefix may take. Many honest hosts can share a prefix, but one attacker can own all of it.
pub const HOSTS_PER_PREFIX: u32 = 16;

/// The networks that can reach private addresses: the [private](is_private) ones, those that an operator adds, and
/// their external addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalNetworks {
    added: Vec<IpNet>,
    external: ExternalAddrs,
}

/// Where a client is, which decides the addresses that it is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Audience {
    /// On the tracker's own host. Gets all peers, under their own addresses.
    Loopback,
    /// In a [local network](LocalNetworks). Gets the same, except for loopback addresses.
    Local,
    /// In an IPv6 overlay network. Gets peers with private addresses only under the [external](ExternalAddrs) one.
    Overlay,
    /// Anywhere else. Gets the same, except for overlay addresses.
    Internet,
}

impl Audience {
    /// Whether such a client can connect to a peer in compact form (6 or 18 bytes; BEP 23, BEP 7).
    #[inline]
    pub fn reaches(self, peer: &[u8]) -> bool {
        match self {
            Self::Loopback => true,
            Self::Local => !matches!(peer, [127, _, _, _, _, _]) && !peer.starts_with(&Ipv6Addr::LOCALHOST.octets()),
            Self::Overlay => !is_private_peer(peer),
            Self::Internet => {
                !is_private_peer(peer) && !peer.first_chunk::<16>().is_some_and(|ip| is_overlay((*ip).into()))
            }
        }
    }
}

/// The machine or household behind an address, and its wider prefix.
///
/// | Address | Host | Prefix |
/// |---|---|---|
/// | IPv4 | The address | Its /24 |
/// | IPv6 | Its /64, since one machine can use all of it | Its /48, the largest usual allocation to a customer (RFC 6177) |
/// | In a [local network](LocalNetworks) | The address | The address |
///
/// Both are opaque numbers, which reveal the address. A prefix may have the same number as one of its hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host {
    /// Identifies the prefix.
    pub prefix: u64,
    /// Identifies the host.
    pub id: u64,
}

impl LocalNetworks {
    /// Returns the private networks together with `added`.
    pub fn new(added: impl IntoIterator<Item = IpNet>) -> Self {
        Self { added: added.into_iter().collect(), external: ExternalAddrs::default() }
    }

    /// Sets the external addresses. A client that announces from one is behind the same router, and so is local.
    pub fn with_external(mut self, external: ExternalAddrs) -> Self {
        let addrs = [Family::V4, Family::V6].into_iter().filter_map(|family| external.get(family));
        self.added.extend(addrs.map(IpNet::from));
        Self { external, ..self }
    }

    /// The addresses under which the internet reaches these networks.
    #[inline]
    pub fn external(&self) -> &ExternalAddrs {
        &self.external
    }

    /// Returns where the client at `ip` is.
    #[inline]
    pub fn audience(&self, ip: IpAddr) -> Audience {
        if ip.to_canonical().is_loopback() {
            return Audience::Loopback;
        }
        if self.contains(ip) {
            return Audience::Local;
        }
        if is_overlay(ip) { Audience::Overlay } else { Audience::Internet }
    }

    /// Whether `ip` is in a local network.
    #[inline(always)]
    pub fn contains(&self, ip: IpAddr) -> bool {
        is_private(ip) || self.names(ip)
    }

    /// Whether `ip` is in a network that the operator has added, and so knows about.
    #[inline(always)]
    pub fn names(&self, ip: IpAddr) -> bool {
        !self.added.is_empty() && self.search_added(ip)
    }

    #[inline(never)]
    fn search_added(&self, ip: IpAddr) -> bool {
        self.added.iter().any(|network| network.contains(&ip.to_canonical()))
    }

    /// Returns the host that `ip` belongs to.
    // Forced, so that a caller that knows the address family compiles only that half.
    #[inline(always)]
    pub fn host(&self, ip: IpAddr) -> Host {
        if self.contains(ip) { Host::local(ip) } else { Host::remote(ip) }
    }
}

impl Host {
    #[inline(always)]
    fn remote(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            // No IPv6 host is in ::/32, so the families cannot collide.
            IpAddr::V4(ip) => Self { prefix: u64::from(ip.to_bits() & !0xff), id: ip.to_bits().into() },
            IpAddr::V6(ip) => {
                let id = (ip.to_bits() >> 64) as u64;
                Self { prefix: id & !0xffff, id }
            }
        }
    }

    #[inline]
    fn local(ip: IpAddr) -> Self {
        // 2^64 divided by the golden ratio, which spreads neighbouring addresses.
        const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
        // No remote host is in fe00::/8, so no choice of address can pose as one.
        const LOCAL: u64 = 0xfe << 56;
        let id = match ip.to_canonical() {
            IpAddr::V4(ip) => 1 << 32 | u64::from(ip.to_bits()),
            IpAddr::V6(ip) => {
                let network = ((ip.to_bits() >> 64) as u64).wrapping_mul(SPREAD).rotate_left(32);
                LOCAL | (network ^ ip.to_bits() as u64).wrapping_mul(SPREAD) >> 8
            }
        };
        Self { prefix: id, id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether two addresses have the same host, and whether they have the same prefix.
    fn compare(one: &str, other: &str) -> [bool; 2] {
        let local = LocalNetworks::new(["2001:db8:ca::/48".parse().unwrap(), "192.0.2.128/25".parse().unwrap()]);
        let [one, other] = [one, other].map(|ip| local.host(ip.parse().unwrap()));
        [one.id == other.id, one.prefix == other.prefix]
    }

    #[test]
    fn groups_public_addresses() {
        assert_eq!(compare("198.51.100.1", "::ffff:198.51.100.1"), [true, true]);
        assert_eq!(compare("198.51.100.1", "198.51.100.2"), [false, true]);
        assert_eq!(compare("198.51.100.1", "198.51.101.1"), [false, false]);
        assert_eq!(compare("2001:db8::1", "2001:db8::ffff:0:0:1"), [true, true]);
        assert_eq!(compare("2001:db8::1", "2001:db8:0:ffff::1"), [false, true]);
        assert_eq!(compare("2001:db8::1", "2001:db8:1::1"), [false, false]);
    }

    #[test]
    fn private_added_and_external_addresses_are_local() {
        let external = ExternalAddrs { ipv4: Some([203, 0, 113, 7].into()), ipv6: None };
        let local = LocalNetworks::new(["2001:db8:ca::/48".parse().unwrap()]).with_external(external);
        for ip in ["10.9.0.1", "2001:db8:ca::1", "203.0.113.7"] {
            assert_eq!(local.audience(ip.parse().unwrap()), Audience::Local, "{ip}");
        }
        for ip in ["2001:db8:cb::1", "203.0.113.8"] {
            assert_eq!(local.audience(ip.parse().unwrap()), Audience::Internet, "{ip}");
        }
    }

    #[test]
    fn each_local_address_stands_alone() {
        for [one, other] in [
            ["10.0.0.1", "10.0.0.2"],
            ["fd00::1", "fd00::2"],
            ["2001:db8:ca::1", "2001:db8:ca::2"],
            ["2001:db8:ca::", "2001:db8:ca:1::"],
            ["192.0.2.129", "192.0.2.1"],
        ] {
            assert_eq!(compare(one, other), [false, false], "{one} and {other}");
        }
    }
}
