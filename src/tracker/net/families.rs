//! Detection of the address families available on this host.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use tidings_protocol::client::socket_to;

/// Documentation addresses, used to look up the default route.
const REMOTE_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const REMOTE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// Whether the error indicates an unconfigured or unsupported address family.
pub fn is_missing(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

/// Returns the address at which this host can connect to its own listener on `addr`. A wildcard maps to loopback, or
/// else to the source address of the default route. Returns `None` if the host has no address in that family.
pub fn connect_addr(addr: SocketAddr) -> Option<SocketAddr> {
    if !addr.ip().is_unspecified() {
        return Some(addr);
    }
    let loopback = loopback(addr.is_ipv4());
    let ip = match UdpSocket::bind((loopback, 0)) {
        Err(error) if is_missing(&error) => default_source_ip(addr)?,
        _ => loopback,
    };
    Some(SocketAddr::new(ip, addr.port()))
}

/// Returns the loopback address `addr`, or its counterpart in the other family if only that one is available.
pub fn available_loopback(addr: SocketAddr) -> SocketAddr {
    let other = SocketAddr::new(loopback(!addr.is_ipv4()), addr.port());
    let lacks = |addr: SocketAddr| UdpSocket::bind((addr.ip(), 0)).is_err_and(|error| is_missing(&error));
    if lacks(addr) && !lacks(other) { other } else { addr }
}

/// The loopback address of a family.
pub const fn loopback(ipv4: bool) -> IpAddr {
    if ipv4 { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { IpAddr::V6(Ipv6Addr::LOCALHOST) }
}

/// Returns the local address of the default route in the family of `addr`.
pub fn default_source_ip(addr: SocketAddr) -> Option<IpAddr> {
    source_ip(if addr.is_ipv4() { REMOTE_V4 } else { REMOTE_V6 })
}

/// Returns the local address of the default route, preferring IPv4.
pub fn default_route_ip() -> Option<IpAddr> {
    [REMOTE_V4, REMOTE_V6].into_iter().find_map(source_ip)
}

/// Returns the local address of the route to `to`. Connecting a UDP socket sends nothing.
pub fn source_ip(to: IpAddr) -> Option<IpAddr> {
    let socket = socket_to((to, 1).into()).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_maps_to_loopback() {
        for (bound, at) in [
            ("0.0.0.0:6969", "127.0.0.1:6969"),
            ("[::]:6969", "[::1]:6969"),
            ("192.0.2.1:80", "192.0.2.1:80"),
            ("[2001:db8::1]:80", "[2001:db8::1]:80"),
        ] {
            assert_eq!(connect_addr(bound.parse().unwrap()).unwrap().to_string(), at);
        }
        let here = "127.0.0.1:7070".parse().unwrap();
        assert_eq!(available_loopback(here), here);
    }
}
