//! Recognises addresses that other hosts cannot reach, because they are behind NAT.

use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use tidings_protocol::is_private;
use tidings_tracker::net::families::default_route_ip;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the private address that a name or an address, with or without a port, stands for on this host.
///
/// A loopback address is a deliberate choice, unless it is that of a name, which a node replaces with its interface's.
pub(super) fn private_ip(address: &str) -> Option<IpAddr> {
    let found = address.to_socket_addrs().or_else(|_| (address, 0).to_socket_addrs()).ok()?.next()?.ip();
    let is_deliberate = address.contains(&found.to_string()) || address.starts_with("localhost");
    let ip = if found.is_loopback() && !is_deliberate { default_route_ip()? } else { found };
    Some(ip).filter(|ip| is_private(*ip) && !ip.is_loopback())
}

/// Explains why no cluster can form, if the issuer that has answered at `address` advertises a private `gossip` address
/// at which it does not.
pub(super) fn hidden_issuer(address: &str, gossip: &str) -> Option<String> {
    let ip = private_ip(gossip)?;
    let reached: Vec<_> = address.to_socket_addrs().ok()?.collect();
    // By default, the RPC port follows the gossip port.
    let ports = [reached.first()?.port(), gossip.parse::<SocketAddr>().ok()?.port().wrapping_add(1)];
    let answers = |port| TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT).is_ok();
    let is_name = address.parse::<SocketAddr>().is_err();
    if !is_name || reached.iter().any(|addr| addr.ip() == ip) || ports.into_iter().any(answers) {
        return None;
    }
    Some(format!(
        "the issuer answers at {address}, but advertises the private address {ip}, which this host cannot reach. If it is \
         behind NAT, run `tidings cluster init --advertise PUBLIC_ADDRESS` on its host, restart its node, and repeat this \
         command with the new token"
    ))
}
