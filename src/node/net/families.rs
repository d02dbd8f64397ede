//! Which address families this host has.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Addresses of documentation networks, which are routed as any others are.
const FAR_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const FAR_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// Whether the error says that this host has no address of a family or does not know the family at all.
pub fn is_missing(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

/// The address at which this host reaches its own socket that is bound to `addr`. For a wildcard address that is loopback
/// or, if the host has none, the address that other hosts see. `None` when the host has no address of this family.
pub fn reached(addr: SocketAddr) -> Option<SocketAddr> {
    if !addr.ip().is_unspecified() {
        return Some(addr);
    }
    let loopback = loopback(addr.is_ipv4());
    let ip = match UdpSocket::bind((loopback, 0)) {
        Err(error) if is_missing(&error) => outer(addr)?,
        _ => loopback,
    };
    Some(SocketAddr::new(ip, addr.port()))
}

/// `addr`, which is a loopback address, or that of the other family if this host does not have `addr`.
pub fn present_loopback(addr: SocketAddr) -> SocketAddr {
    let other = SocketAddr::new(loopback(!addr.is_ipv4()), addr.port());
    let lacks = |addr: SocketAddr| UdpSocket::bind((addr.ip(), 0)).is_err_and(|error| is_missing(&error));
    if lacks(addr) && !lacks(other) { other } else { addr }
}

/// The loopback address of a family.
pub const fn loopback(ipv4: bool) -> IpAddr {
    if ipv4 { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { IpAddr::V6(Ipv6Addr::LOCALHOST) }
}

/// The address that this host would send from. Connecting a UDP socket sends nothing.
fn outer(wildcard: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((wildcard.ip(), 0)).ok()?;
    socket.connect((if wildcard.is_ipv4() { FAR_V4 } else { FAR_V6 }, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_address_is_reached_over_loopback() {
        for (bound, at) in [
            ("0.0.0.0:6969", "127.0.0.1:6969"),
            ("[::]:6969", "[::1]:6969"),
            ("192.0.2.1:80", "192.0.2.1:80"),
            ("[2001:db8::1]:80", "[2001:db8::1]:80"),
        ] {
            assert_eq!(reached(bound.parse().unwrap()).unwrap().to_string(), at);
        }
        let here = "127.0.0.1:7070".parse().unwrap();
        assert_eq!(present_loopback(here), here);
    }
}
