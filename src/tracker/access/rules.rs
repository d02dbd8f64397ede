//! The settings that each request reads. They are published together with the lists, so that they cost no further load.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use tidings_config::InForce;

use super::exemptions::Exemptions;

/// The values in force.
#[derive(Debug, Default)]
pub struct Rules {
    /// Whether only listed torrents are served.
    pub(super) is_closed: bool,
    /// Includes the node's listen addresses, so that neither a flood nor a blocklist that covers the data centre can
    /// fail its readiness checks.
    pub(super) exempt: Exemptions,
    /// Peers per reply if the client does not specify a number.
    pub default_peers: u16,
    /// Maximum peers per reply.
    pub max_peers: u16,
    /// Minimum announce interval, in seconds.
    pub min_interval: u32,
    /// In seconds.
    pub webtorrent_interval: u32,
    /// Whether `/stats` and `/stats.json` are served.
    pub has_public_stats: bool,
    /// Whether a scrape without an info hash lists every swarm.
    pub has_full_scrapes: bool,
}

impl Rules {
    pub(super) fn new(settings: &InForce) -> Self {
        let InForce { announce, rate_limit, all, .. } = settings;
        // Readiness checks reach a wildcard listener over loopback.
        let own = all.announce.udp_listen.iter().chain(&all.announce.http_listen).map(|addr| {
            match addr.ip().to_canonical() {
                ip if !ip.is_unspecified() => IpNet::from(ip),
                IpAddr::V4(_) => IpNet::from(IpAddr::from(Ipv4Addr::LOCALHOST)),
                IpAddr::V6(_) => IpNet::from(IpAddr::from(Ipv6Addr::LOCALHOST)),
            }
        });
        Self {
            is_closed: settings.is_closed(),
            exempt: rate_limit.exempt_networks.iter().copied().chain(own).collect(),
            default_peers: announce.default_numwant(),
            max_peers: announce.max_numwant,
            min_interval: announce.min_interval_secs(),
            webtorrent_interval: announce.webtorrent_interval_secs(),
            has_public_stats: announce.public_stats,
            has_full_scrapes: announce.full_scrape,
        }
    }
}
