//! Hosts on one Ethernet segment, with the interface name and addresses of `cluster-configs/keepalived.conf`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tidings_testkit::namespace::Namespace;

use crate::real_clients::namespace::{IPV4, IPV6};

/// The host number of the floating addresses.
pub const FLOATING: u8 = 1;

/// Returns the IPv4 and IPv6 address of a host.
pub fn addresses(host: u8) -> [IpAddr; 2] {
    [Ipv4Addr::new(192, 0, 2, host).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, host.into()).into()]
}

/// Returns the tracker's IPv4 and IPv6 address.
pub fn tracker() -> [SocketAddr; 2] {
    addresses(FLOATING).map(|ip| SocketAddr::new(ip, 6969))
}

pub struct Lan {
    /// The source of the test's own requests. Unlike all other hosts, it has private addresses and so no rate limit.
    pub observer: Namespace,
    switch: Namespace,
}

impl Lan {
    pub fn new() -> Self {
        let switch = Namespace::create();
        switch.ip(&["link", "add", "switch", "up", "type", "bridge"]);
        Self { observer: attach(&switch, "observer", ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().unwrap())), switch }
    }

    pub fn add_host(&self, host: u8) -> Namespace {
        attach(&self.switch, &format!("port{host}"), addresses(host))
    }

    /// Drops or restores a host's traffic. Its link stays up, so that the host is not notified.
    pub fn set_cut(&self, host: u8, cut: bool) {
        let change: &[&str] = if cut { &["nomaster"] } else { &["master", "switch"] };
        self.switch.ip(&[&["link", "set", &format!("port{host}")], change].concat());
    }
}

fn attach(switch: &Namespace, port: &str, [ipv4, ipv6]: [IpAddr; 2]) -> Namespace {
    let host = Namespace::create();
    host.ip(&["link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", switch.name()]);
    switch.ip(&["link", "set", port, "master", "switch", "up"]);
    for command in [
        "link set lo up",
        "link set eth0 up",
        &format!("address add {ipv4}/24 dev eth0"),
        &format!("address add {ipv6}/64 dev eth0 nodad"),
        "-4 route add default dev eth0",
        "-6 route add default dev eth0",
    ] {
        host.ip(&Vec::from_iter(command.split(' ')));
    }
    let [ipv4, ipv6] = addresses(FLOATING).map(|ip| ip.to_string());
    host.set_hosts(&[(&ipv4, IPV4.1), (&ipv6, IPV6.1)]);
    // Makes other lookups fail at once.
    host.set_resolver("nameserver 127.0.0.1\n");
    host
}
