//! Address translation for peers on the tracker's host or private network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Public addresses to advertise for peers that announce from a private address.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExternalAddrs {
    /// Replaces loopback, private and link-local IPv4 addresses.
    pub ipv4: Option<Ipv4Addr>,
    /// Replaces loopback, unique local and link-local IPv6 addresses.
    pub ipv6: Option<Ipv6Addr>,
}

impl ExternalAddrs {
    /// Returns the address at which remote peers can reach `client`.
    pub(crate) fn translate(&self, client: IpAddr) -> IpAddr {
        let substitute = match client {
            IpAddr::V4(ip) if ip.is_loopback() || ip.is_private() || ip.is_link_local() || ip.is_unspecified() => {
                self.ipv4.map(IpAddr::V4)
            }
            IpAddr::V6(ip)
                if ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local() || ip.is_unspecified() =>
            {
                self.ipv6.map(IpAddr::V6)
            }
            _ => None,
        };
        substitute.unwrap_or(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trap_10_translates_private_addresses() {
        let external = ExternalAddrs { ipv4: Some(Ipv4Addr::new(203, 0, 113, 7)), ipv6: None };
        for private in ["127.0.0.1", "10.1.2.3", "192.168.0.9", "172.16.5.5", "169.254.1.1", "0.0.0.0"] {
            assert_eq!(external.translate(private.parse().unwrap()), IpAddr::from([203, 0, 113, 7]), "{private}");
        }
        for kept in ["198.51.100.1", "::1", "fd00::1", "2001:db8::1"] {
            assert_eq!(external.translate(kept.parse().unwrap()), kept.parse::<IpAddr>().unwrap());
        }
    }
}
