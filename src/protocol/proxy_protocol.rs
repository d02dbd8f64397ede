//! PROXY protocol v1 and v2, with which a load balancer prepends the client address to a connection
//! ([specification](https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt)).

use std::io;
use std::net::IpAddr;

use ppp::v2;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum size of a v1 header, in bytes (§2.1).
const MAX_V1_LEN: usize = 107;
/// Size of the fixed part of a v2 header, which ends with the payload length (§2.2).
const V2_FIXED_LEN: usize = 16;
/// Maximum size of a v2 payload, in bytes. Addresses take at most 216.
const MAX_V2_PAYLOAD_LEN: usize = 4096;

/// Returns whether a connection that starts with `bytes` has a PROXY header. No HTTP request starts alike.
pub fn starts_header(bytes: &[u8]) -> bool {
    bytes.starts_with(b"PROX") || bytes.starts_with(&v2::PROTOCOL_PREFIX[..5])
}

/// Consumes exactly the PROXY header and returns the client address. Returns `None` for the proxy's own connections,
/// such as health checks, and for clients without an IP address.
///
/// # Errors
/// Returns [`io::ErrorKind::InvalidData`] if the stream does not start with a valid header.
pub async fn read_client(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;
    if header == v2::PROTOCOL_PREFIX { read_v2(stream, header).await } else { read_v1(stream, header).await }
}

async fn read_v2(stream: &mut (impl AsyncRead + Unpin), mut header: Vec<u8>) -> io::Result<Option<IpAddr>> {
    let prefix_len = header.len();
    header.resize(V2_FIXED_LEN, 0);
    stream.read_exact(&mut header[prefix_len..]).await?;
    let rest = usize::from(u16::from_be_bytes([header[14], header[15]]));
    if rest > MAX_V2_PAYLOAD_LEN {
        return Err(io::ErrorKind::InvalidData.into());
    }
    header.resize(V2_FIXED_LEN + rest, 0);
    stream.read_exact(&mut header[V2_FIXED_LEN..]).await?;
    let header = v2::Header::try_from(header.as_slice()).map_err(invalid)?;
    Ok(match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.into()),
        _ => None,
    })
}

async fn read_v1(stream: &mut (impl AsyncRead + Unpin), mut header: Vec<u8>) -> io::Result<Option<IpAddr>> {
    // Read byte by byte to avoid consuming the request that follows.
    while !header.ends_with(b"\r\n") {
        if header.len() == MAX_V1_LEN {
            return Err(io::ErrorKind::InvalidData.into());
        }
        header.push(stream.read_u8().await?);
    }
    // nginx names the family of the client only, and writes its own address in any form. Strict parsers reject that.
    let fields: Vec<_> = std::str::from_utf8(&header).map_err(invalid)?.trim_end().split(' ').collect();
    match fields[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", source, _destination, _, _] => source.parse().map(Some).map_err(invalid),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    /// Returns the parsed client and the unconsumed input.
    fn read(mut bytes: &[u8]) -> (Result<Option<String>, io::ErrorKind>, &[u8]) {
        let client = read_client(&mut bytes).now_or_never().expect("reading a slice never blocks");
        (client.map(|client| client.map(|ip| ip.to_string())).map_err(|error| error.kind()), bytes)
    }

    #[test]
    fn consumes_only_the_header() {
        for (header, client) in [
            (&b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 443\r\n"[..], Some("198.51.100.7")),
            (b"PROXY TCP6 2001:db8::7 2001:db8::1 4124 443\r\n", Some("2001:db8::7")),
            // nginx behind another balancer, on a Unix socket and on a dual-stack socket.
            (b"PROXY TCP6 2001:db8::5 127.0.0.1 4000 80\r\n", Some("2001:db8::5")),
            (b"PROXY TCP4 198.51.100.7 2001:db8::1 4000 80\r\n", Some("198.51.100.7")),
            (b"PROXY TCP4 198.51.100.7 unix:/run/nginx.sock 0 0\r\n", Some("198.51.100.7")),
            (b"PROXY TCP6 ::ffff:198.51.100.7 ::ffff:192.0.2.1 4000 80\r\n", Some("::ffff:198.51.100.7")),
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
    fn rejects_invalid_headers() {
        for bytes in [
            &b"PROXY UDP4 198.51.100.7 192.0.2.1 1 2\r\n"[..],
            b"GET /announce HTTP/1.1\r\nhost: tracker\r\n\r\n",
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
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn arbitrary_input_never_panics(start in 0usize..3, bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = read(&[[&b""[..], b"PROXY TCP4 ", b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0"][start], &bytes].concat());
        }
    }
}
