//! A routed network path with a small MTU, built from three network namespaces.

use std::fs;

use super::namespace::Namespace;

/// A client and a tracker with a router between them.
pub struct RoutedPath {
    pub client: Namespace,
    _router: Namespace,
    pub tracker: Namespace,
}

impl RoutedPath {
    /// The client is 10.9.1.2 and fd09:1::2, the tracker 10.9.2.2 and fd09:2::2. `mtu` applies to the client's link.
    pub fn new(mtu: &str) -> Self {
        let [client, router, tracker] = [(); 3].map(|()| Namespace::create());
        router.enter(|| {
            fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1").unwrap();
        });
        for (host, number) in [(&client, "1"), (&tracker, "2")] {
            let port = &format!("to-{number}");
            host.ip(&["link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", router.name()]);
            if number == "1" {
                host.ip(&["link", "set", "eth0", "mtu", mtu]);
                router.ip(&["link", "set", port, "mtu", mtu]);
            }
            router.ip(&["link", "set", port, "up"]);
            for link in ["lo", "eth0"] {
                host.ip(&["link", "set", link, "up"]);
            }
            for (net, bits) in [(format!("10.9.{number}."), "24"), (format!("fd09:{number}::"), "64")] {
                // IPv6 needs an MTU of at least 1280 bytes.
                if net.contains(':') && mtu < "1280" {
                    continue;
                }
                router.ip(&["addr", "add", &format!("{net}1/{bits}"), "dev", port, "nodad"]);
                host.ip(&["addr", "add", &format!("{net}2/{bits}"), "dev", "eth0", "nodad"]);
                host.ip(&["route", "add", "default", "via", &format!("{net}1")]);
            }
        }
        Self { client, _router: router, tracker }
    }
}
