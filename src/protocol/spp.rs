//! The [Simple Proxy Protocol], a header with the client address that some scrubbing services prepend to UDP datagrams.
//! Replies must carry the same header to reach the client.
//!
//! ```
//! use std::net::Ipv4Addr;
//!
//! let [client, proxy] = [7, 1].map(|host| Ipv4Addr::new(192, 0, 2, host).to_ipv6_mapped().octets());
//! let datagram = [&[0x56, 0xEC][..], &client, &proxy, &4711u16.to_be_bytes(), &6969u16.to_be_bytes(), b"hi"].concat();
//!
//! let (_header, client, payload) = tidings_protocol::spp::split(&datagram).unwrap();
//! assert_eq!(client.to_string(), "192.0.2.7:4711");
//! assert_eq!(payload, b"hi");
//! ```
//!
//! [Simple Proxy Protocol]: https://developers.cloudflare.com/spectrum/reference/simple-proxy-protocol-header/

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::udp::Fields;

/// Header size in bytes: a magic number, the client and proxy addresses, and their ports.
pub const HEADER_LEN: usize = 38;
const MAGIC: u16 = 0x56EC;

/// Splits a datagram into header, canonical client address and payload. Returns `None` if it has no valid header.
pub fn split(datagram: &[u8]) -> Option<(&[u8; HEADER_LEN], SocketAddr, &[u8])> {
    let (header, payload) = datagram.split_first_chunk()?;
    let mut fields = Fields(header);
    let magic = fields.u16()?;
    let client = Ipv6Addr::from(*fields.take::<16>()?);
    let _proxy = fields.take::<16>()?;
    let port = fields.u16()?;
    (magic == MAGIC).then_some((header, SocketAddr::new(IpAddr::from(client).to_canonical(), port), payload))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds a datagram as specified: network byte order, with IPv4 addresses mapped to IPv6.
    fn datagram(client: &str, port: u16) -> Vec<u8> {
        let client: Ipv6Addr = client.parse().unwrap();
        let proxy: Ipv6Addr = "::ffff:198.51.100.1".parse().unwrap();
        let ports = [port.to_be_bytes(), 6969u16.to_be_bytes()].concat();
        [&[0x56, 0xEC][..], &client.octets(), &proxy.octets(), &ports, b"payload"].concat()
    }

    #[test]
    fn extracts_client_address() {
        for (client, canonical) in [("::ffff:203.0.113.7", "203.0.113.7:4711"), ("2001:db8::7", "[2001:db8::7]:4711")] {
            let datagram = datagram(client, 4711);
            let (header, client, payload) = split(&datagram).unwrap();
            assert_eq!((header.len(), client, payload), (38, canonical.parse().unwrap(), &b"payload"[..]));
        }
        let mut other = datagram("::1", 1);
        other[0] = 0;
        assert_eq!(split(&other), None);
        assert_eq!(split(&datagram("::1", 1)[..37]), None);
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn no_datagram_panics(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = split(&bytes);
        }
    }
}
