//! The Simple Proxy Protocol: a header that some scrubbing services put before each UDP datagram to name its client. A
//! reply needs the same header, or it does not reach the client
//! ([Cloudflare](https://developers.cloudflare.com/spectrum/reference/simple-proxy-protocol-header/)).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::udp::Fields;

/// Bytes of the header: a magic number, the addresses of client and proxy, and their ports.
pub const HEADER_LEN: usize = 38;
const MAGIC: u16 = 0x56EC;

/// Splits a datagram into its header, the client's address in canonical form, and what the client has sent. `None` if
/// it has no header.
pub fn split(datagram: &[u8]) -> Option<(&[u8; HEADER_LEN], SocketAddr, &[u8])> {
    let (header, sent) = datagram.split_first_chunk()?;
    let mut fields = Fields(header);
    let magic = fields.u16()?;
    let client = Ipv6Addr::from(*fields.take::<16>()?);
    let _proxy = fields.take::<16>()?;
    let port = fields.u16()?;
    (magic == MAGIC).then_some((header, SocketAddr::new(IpAddr::from(client).to_canonical(), port), sent))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// From the description: fields in network byte order, an IPv4 address mapped into IPv6.
    fn datagram(client: &str, port: u16) -> Vec<u8> {
        let client: Ipv6Addr = client.parse().unwrap();
        let proxy: Ipv6Addr = "::ffff:198.51.100.1".parse().unwrap();
        let ports = [port.to_be_bytes(), 6969u16.to_be_bytes()].concat();
        [&[0x56, 0xEC][..], &client.octets(), &proxy.octets(), &ports, b"payload"].concat()
    }

    #[test]
    fn the_client_is_the_one_that_the_header_names() {
        for (client, canonical) in [("::ffff:203.0.113.7", "203.0.113.7:4711"), ("2001:db8::7", "[2001:db8::7]:4711")] {
            let datagram = datagram(client, 4711);
            let (header, client, sent) = split(&datagram).unwrap();
            assert_eq!((header.len(), client, sent), (38, canonical.parse().unwrap(), &b"payload"[..]));
        }
        let mut other = datagram("::1", 1);
        other[0] = 0;
        assert_eq!(split(&other), None);
        assert_eq!(split(&datagram("::1", 1)[..37]), None);
    }

    proptest! {
        #[test]
        fn no_datagram_panics(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = split(&bytes);
        }
    }
}
