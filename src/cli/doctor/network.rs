//! Interfaces, and whether the families of addresses fit the settings.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;

use super::report::{Check, Report};
use tidings_common::config::{Announce, Settings};
use tidings_protocol::client::is_near;

/// The smallest packet that every IPv6 network must take (RFC 8200), in bytes.
const MIN_IPV6_MTU: u32 = 1280;
/// What IPv6 and UDP add to a reply, in bytes.
const HEADERS: usize = 48;
/// `rp_filter`: a packet whose answer would leave by another interface is dropped.
const STRICT: u8 = 1;

/// What was found out about the network.
#[derive(Clone, Debug, Default)]
pub struct NetworkFacts {
    /// Those that are up, without the loopback.
    pub interfaces: Vec<Interface>,
    /// Whether the kernel has IPv6 at all.
    pub has_ipv6: bool,
    /// Public IPv6 addresses of this host.
    pub ipv6_addresses: Vec<Ipv6Addr>,
    /// Whether there is a default route for IPv6.
    pub ipv6_route: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Interface {
    pub name: String,
    pub mtu: Option<u32>,
    /// `rp_filter` of the interface or of `all`: the kernel applies the greater.
    pub reverse_path: Option<u8>,
}

impl NetworkFacts {
    pub fn gather() -> Self {
        let inet6 = fs::read_to_string("/proc/net/if_inet6").ok();
        let routes = fs::read_to_string("/proc/net/ipv6_route").unwrap_or_default();
        Self {
            interfaces: interfaces(),
            has_ipv6: inet6.is_some(),
            ipv6_addresses: inet6.as_deref().map(addresses).unwrap_or_default(),
            ipv6_route: routes.lines().any(is_default_route),
        }
    }

    pub fn check(&self, settings: &Settings, report: &mut Report) {
        self.check_mtu(settings, report);
        self.check_reverse_path(report);
        self.check_ipv6(&settings.announce, report);
    }

    fn check_mtu(&self, settings: &Settings, report: &mut Report) {
        let largest = settings.limits.udp_reply_bytes + HEADERS;
        for Interface { name, mtu, .. } in &self.interfaces {
            let Some(mtu) = *mtu else { continue };
            if mtu < MIN_IPV6_MTU {
                report.error(
                    Check::Mtu,
                    format!("{name} takes packets of at most {mtu} bytes"),
                    "IPv6 does not work below 1280 bytes, and UDP replies are fragmented or lost.",
                    format!(
                        "ip link set dev {name} mtu 1500, or what the tunnel below it takes (at least {MIN_IPV6_MTU})"
                    ),
                );
            } else if (mtu as usize) < largest && !settings.announce.udp.is_empty() {
                report.warning(
                    Check::Mtu,
                    format!("{name} takes packets of {mtu} bytes, and UDP replies need up to {largest}"),
                    "Large replies are fragmented; many networks drop fragments, and these clients get no peers.",
                    format!("set limits.udp_reply_bytes to {} or less", mtu as usize - HEADERS),
                );
            }
        }
    }

    fn check_reverse_path(&self, report: &mut Report) {
        let strict: Vec<_> = self.interfaces.iter().filter(|it| it.reverse_path == Some(STRICT)).collect();
        if let ([first, ..], true) = (&strict[..], self.interfaces.len() > 1) {
            let names: Vec<_> = strict.iter().map(|it| it.name.as_str()).collect();
            report.warning(
                Check::ReversePath,
                format!(
                    "reverse-path filtering is strict on {}, and this host has several interfaces",
                    names.join(", ")
                ),
                "Packets of clients whose answers would leave by another interface are dropped without a trace.",
                format!("sysctl -w net.ipv4.conf.all.rp_filter=2 net.ipv4.conf.{}.rp_filter=2", first.name),
            );
        }
    }

    fn check_ipv6(&self, announce: &Announce, report: &mut Report) {
        let listeners: Vec<&SocketAddr> = announce.udp.iter().chain(&announce.http).collect();
        let listens = listeners.iter().any(|addr| addr.is_ipv6());
        let defaults = Announce::default();
        let asked = listens && (announce.udp != defaults.udp || announce.http != defaults.http);
        if asked && !self.has_ipv6 {
            report.error(
                Check::Ipv6,
                "the settings name IPv6 addresses to listen at, but the kernel has no IPv6".into(),
                "The node does not start.",
                "sysctl -w net.ipv6.conf.all.disable_ipv6=0 (or boot without ipv6.disable=1), or name IPv4 addresses only".into(),
            );
        }
        // A node that listens only at the loopback is for tests.
        let public = listeners.iter().any(|addr| !addr.ip().is_loopback());
        if let (Some(address), true, false, true) = (self.ipv6_addresses.first(), self.ipv6_route, listens, public) {
            report.warning(
                Check::Ipv6,
                format!(
                    "this host has the IPv6 address {address} and a route, but the node listens at IPv4 addresses only"
                ),
                "Clients whose network has only IPv6 reach no tracker, and IPv6 peers do not find each other.",
                "add \"[::]:6969\" to announce.udp and announce.http".into(),
            );
        }
    }
}

fn interfaces() -> Vec<Interface> {
    let read = |path: &str| fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let filter = |name: &str| read(&format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"))?.parse::<u8>().ok();
    let Ok(entries) = fs::read_dir("/sys/class/net") else { return Vec::new() };
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let up = names.filter(|name| name != "lo").filter(|name| {
        let state = read(&format!("/sys/class/net/{name}/operstate"));
        // Tunnels report their state as unknown. Interfaces of containers are members of a bridge.
        let member = Path::new(&format!("/sys/class/net/{name}/brport")).exists();
        matches!(state.as_deref(), Some("up" | "unknown")) && !member
    });
    let mut found: Vec<_> = up
        .map(|name| Interface {
            mtu: read(&format!("/sys/class/net/{name}/mtu")).and_then(|mtu| mtu.parse().ok()),
            reverse_path: filter(&name).max(filter("all")),
            name,
        })
        .collect();
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

/// The public addresses in `/proc/net/if_inet6`.
fn addresses(text: &str) -> Vec<Ipv6Addr> {
    let parse = |line: &str| {
        let bytes = u128::from_str_radix(line.split_whitespace().next()?, 16).ok()?;
        Some(Ipv6Addr::from(bytes))
    };
    text.lines().filter_map(parse).filter(|ip| !is_near(IpAddr::V6(*ip))).collect()
}

/// A line of `/proc/net/ipv6_route`: destination, its length, source, its length, next hop, metric, …, interface.
fn is_default_route(line: &str) -> bool {
    let words: Vec<_> = line.split_whitespace().collect();
    words.first().is_some_and(|to| to.bytes().all(|byte| byte == b'0'))
        && words.get(1) == Some(&"00")
        && words.last().is_some_and(|interface| *interface != "lo")
}
