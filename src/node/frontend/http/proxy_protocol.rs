//! The PROXY protocol, versions 1 and 2: a load balancer names its client ahead of the connection's first byte
//! ([specification](https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt)).

use std::io;
use std::net::IpAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The longest line of version 1, in bytes (§2.1).
const LONGEST_LINE: usize = 107;
/// The bytes of a header of version 2 up to and including the length of the rest (§2.2).
const FIXED: usize = 16;
/// The most bytes that may follow the fixed part of a header of version 2. Addresses take at most 216.
const LONGEST_REST: usize = 4096;

/// Reads the header, and nothing that follows it. Returns the client that it names; none if the connection is the proxy's own,
/// as for a health check, or its client has no address.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if the connection begins with something else.
pub async fn read_client(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;
    if header == v2::PROTOCOL_PREFIX { read_binary(stream, header).await } else { read_line(stream, header).await }
}

async fn read_binary(stream: &mut (impl AsyncRead + Unpin), mut header: Vec<u8>) -> io::Result<Option<IpAddr>> {
    let begun = header.len();
    header.resize(FIXED, 0);
    stream.read_exact(&mut header[begun..]).await?;
    let rest = usize::from(u16::from_be_bytes([header[14], header[15]]));
    if rest > LONGEST_REST {
        return Err(io::ErrorKind::InvalidData.into());
    }
    header.resize(FIXED + rest, 0);
    stream.read_exact(&mut header[FIXED..]).await?;
    let header = v2::Header::try_from(header.as_slice()).map_err(invalid)?;
    Ok(match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.into()),
        _ => None,
    })
}

async fn read_line(stream: &mut (impl AsyncRead + Unpin), mut header: Vec<u8>) -> io::Result<Option<IpAddr>> {
    // A byte at a time, as the request that follows is read elsewhere.
    while !header.ends_with(b"\r\n") {
        if header.len() == LONGEST_LINE {
            return Err(io::ErrorKind::InvalidData.into());
        }
        header.push(stream.read_u8().await?);
    }
    Ok(match v1::Header::try_from(header.as_slice()).map_err(invalid)?.addresses {
        v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Unknown => None,
    })
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    /// What the header says, and what is left for the next reader.
    fn read(mut bytes: &[u8]) -> (Result<Option<String>, io::ErrorKind>, &[u8]) {
        let client = read_client(&mut bytes).now_or_never().expect("all bytes are there");
        (client.map(|client| client.map(|ip| ip.to_string())).map_err(|error| error.kind()), bytes)
    }

    #[test]
    fn the_client_is_read_and_the_request_is_left() {
        for (header, client) in [
            (&b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 443\r\n"[..], Some("198.51.100.7")),
            (b"PROXY TCP6 2001:db8::7 2001:db8::1 4124 443\r\n", Some("2001:db8::7")),
            (b"PROXY UNKNOWN\r\n", None),
            (b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n", None),
            // Version 2: PROXY over TCP and IPv4, with a TLV of two bytes; then LOCAL.
            (
                b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x11\xc6\x33\x64\x07\xc0\0\x02\x01\xdc\x04\x01\xbb\x04\0\x02ab",
                Some("198.51.100.7"),
            ),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", None),
        ] {
            let bytes = [header, b"GET / HTTP/1.1\r\n"].concat();
            let (read, rest) = read(&bytes);
            assert_eq!(read, Ok(client.map(str::to_owned)), "{}", header.escape_ascii());
            assert_eq!(rest, b"GET / HTTP/1.1\r\n");
        }
    }

    #[test]
    fn anything_else_is_an_error() {
        for bytes in [
            &b"GET /announce HTTP/1.1\r\nhost: tracker\r\n\r\n"[..],
            b"PROXY TCP4 198.51.100.7\r\n",
            b"PROXY TCP4 example.org 192.0.2.1 1 2\r\n",
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff",
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x01a",
            &[b'a'; 200],
        ] {
            assert_eq!(read(bytes).0, Err(io::ErrorKind::InvalidData), "{}", bytes.escape_ascii());
        }
        assert_eq!(read(b"PROXY TCP4 198.51.100.7").0, Err(io::ErrorKind::UnexpectedEof));
    }

    proptest! {
        #[test]
        fn no_bytes_panic(start in 0usize..3, bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = read(&[[&b""[..], b"PROXY TCP4 ", b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0"][start], &bytes].concat());
        }
    }
}
