//! The public addresses under which the internet reaches peers that have private ones.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::{Family, PeerAddr, is_private, is_private_peer};

/// An external address is one host, so other peers leave it only this fraction of a full reply.
const SHARE_DIVISOR: usize = 10;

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

    /// Returns up to `want` of the compact `peers` (BEP 23, BEP 7) as a client on the internet can reach them. Private
    /// addresses become the external one, once per port, or are left out if there is none.
    pub fn for_internet(&self, peers: &[u8], family: Family, want: usize) -> Vec<u8> {
        let (private, mut public): (Vec<&[u8]>, Vec<&[u8]>) =
            peers.chunks_exact(family.stride()).partition(|peer| is_private_peer(peer));
        let mut reply = Vec::new();
        if let Some(external) = self.get(family).map(octets) {
            let mut ports: BTreeSet<&[u8]> = public.iter().filter_map(|peer| peer.strip_prefix(&*external)).collect();
            let share = (want / SHARE_DIVISOR).max(1).min(want);
            let room = want.saturating_sub(public.len()).max(share);
            for peer in private {
                let port = &peer[external.len()..];
                if reply.len() < room * family.stride() && ports.insert(port) {
                    reply.extend_from_slice(&external);
                    reply.extend_from_slice(port);
                }
            }
        }
        public.truncate(want - reply.len() / family.stride());
        reply.extend(public.concat());
        reply
    }
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    const EXTERNAL: ExternalAddrs = ExternalAddrs {
        ipv4: Some(Ipv4Addr::new(203, 0, 113, 7)),
        ipv6: Some(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 7)),
    };

    fn compact(peers: &[impl AsRef<str>]) -> Vec<u8> {
        let addrs = peers.iter().map(|peer| peer.as_ref().parse::<SocketAddr>().unwrap());
        addrs.flat_map(|addr| [octets(addr.ip()), addr.port().to_be_bytes().to_vec()].concat()).collect()
    }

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

    #[test]
    fn trap_10_translates_private_addresses() {
        let peers = compact(&["10.9.0.1:1", "192.168.0.9:1", "10.9.0.1:2", "203.0.113.7:2", "198.51.100.1:1"]);
        let expected = compact(&["203.0.113.7:1", "203.0.113.7:2", "198.51.100.1:1"]);
        assert_eq!(EXTERNAL.for_internet(&peers, Family::V4, 50), expected);
        let peers = compact(&["[fd00::1]:1", "[fd00::2]:1"]);
        assert_eq!(EXTERNAL.for_internet(&peers, Family::V6, 50), compact(&["[2001:db8::7]:1"]));
    }

    #[test]
    fn omits_private_addresses_without_an_external_one() {
        let peers = compact(&["10.9.0.1:1", "198.51.100.1:1"]);
        assert_eq!(ExternalAddrs::default().for_internet(&peers, Family::V4, 50), compact(&["198.51.100.1:1"]));
    }

    #[test]
    fn external_address_takes_a_tenth_of_a_full_reply() {
        let peers: Vec<String> =
            (1..=50).flat_map(|n| [format!("10.9.0.{n}:{n}"), format!("198.51.{n}.1:1")]).collect();
        for (want, external) in [(50, 5), (1, 1), (0, 0), (80, 30)] {
            let reply = EXTERNAL.for_internet(&compact(&peers), Family::V4, want);
            assert_eq!(reply.len(), want * 6);
            assert_eq!(reply.chunks(6).filter(|peer| peer[0] == 203).count(), external, "of {want}");
        }
    }
}
