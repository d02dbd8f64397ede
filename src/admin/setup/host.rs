//! The properties of a host that decide whether clients are served.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::{fs, io};

use rustix::net::sockopt::{ip_mtu, ipv6_mtu};
use rustix::process::{Resource, getrlimit};

use super::facts::Facts;
use super::rules::Scope;

/// Documentation addresses, which only a default route covers. Nothing is sent to them.
const ELSEWHERE_V4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const ELSEWHERE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1);
/// Jumbo frames do not reach clients.
const INTERNET_MTU: u32 = 1500;
/// Kernel limits, each with the value that is enough.
const SYSCTLS: [(&str, u64); 2] = [("net.core.somaxconn", 1024), ("net.netfilter.nf_conntrack_max", 4096)];

/// Adds what can be read now. A failure, as for lack of descriptors, leaves the fact out.
pub fn add_host_facts(facts: &mut Facts) {
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        facts.add("the open file limit", Scope::Limit { enough: 16_384 }, limit);
    }
    for (name, enough) in SYSCTLS {
        if let Ok(value) = fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))) {
            facts.add(name, Scope::Limit { enough }, value.trim());
        }
    }
    for (family, to) in [("IPv4", SocketAddr::from((ELSEWHERE_V4, 9))), ("IPv6", SocketAddr::from((ELSEWHERE_V6, 9)))] {
        let name = format!("the {family} default route");
        match route_mtu(to) {
            Ok(mtu) => {
                facts.add(&name, Scope::Region, "present");
                facts.add(&format!("the MTU of {name}"), Scope::Region, mtu.min(INTERNET_MTU));
            }
            Err(error) if is_unroutable(&error) => facts.add(&name, Scope::Region, "missing"),
            Err(_) => {}
        }
    }
}

/// Asks the kernel for one route, because a router's table can have a million.
fn route_mtu(to: SocketAddr) -> io::Result<u32> {
    let socket = match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }?;
    socket.connect(to)?;
    Ok(if to.is_ipv4() { ip_mtu(&socket) } else { ipv6_mtu(&socket) }?)
}

fn is_unroutable(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
    )
}
