//! Classification of non-public IP addresses.

use std::net::IpAddr;

/// Whether `ip` is a loopback, private (RFC 1918), shared (RFC 6598), unique local or link-local address.
#[inline]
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
