//! Which clients and torrents are served.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use documented::{Documented, DocumentedFields};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::off;

/// Which clients are served, and how often: over UDP and HTTP together, at this node. Requests above a rate get no
/// answer over UDP, and over HTTP a failure that says when to ask again.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Clients {
    /// The UDP connects that a client may send in a second, and the TLS handshakes that it may begin, 0 to 10000; 0 means
    /// without limit.
    pub connects: u32,
    /// The announces that a client may send in a second, 0 to 10000; 0 means without limit. A client announces each of its
    /// torrents, and many clients may share an address.
    pub announces: u32,
    /// The scrapes that a client may send in a second, 0 to 10000; 0 means without limit.
    pub scrapes: u32,
    /// The announces for one torrent that the node answers in a second, of all clients together, 0 to 1000000; 0 means without
    /// limit. Popular torrents have thousands.
    pub torrent_announces: u32,
    /// The time for which a client may save up unused requests, in seconds, 1 to 3600. It may send these all at once.
    pub burst: u32,
    /// The leading bits of an IPv4 address that are the same for all addresses of a client, 8 to 32.
    pub ipv4_prefix: u8,
    /// The leading bits of an IPv6 address that are the same for all addresses of a client, 16 to 64.
    pub ipv6_prefix: u8,
    /// Networks whose clients are exempt from these limits, and are never blocked.
    pub exempt: Vec<IpNet>,
    /// The file with networks whose clients are not served: one a line, as 203.0.113.0/24 or as a range, or a blocklist in a text
    /// format of PeerGuardian. It is read again on SIGHUP.
    ///
    /// Example: `"/etc/tidings/blocked.txt"`
    #[serde(with = "off")]
    pub blocked: Option<PathBuf>,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            connects: 100,
            announces: 100,
            scrapes: 100,
            torrent_announces: 0,
            burst: 10,
            ipv4_prefix: 32,
            ipv6_prefix: 64,
            exempt: vec![
                Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8).into(),
                Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8).into(),
                Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 12).into(),
                Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16).into(),
                Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128).into(),
                Ipv6Net::new_assert(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0), 7).into(),
                Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10).into(),
            ],
            blocked: None,
        }
    }
}

/// Which torrents are served. The list is read again on SIGHUP. `tidings list` changes further lists, on all nodes at once.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct AccessList {
    /// "off" serves every torrent, "allow" only those on the list, "deny" all but those on the list.
    pub mode: AccessMode,
    /// The file with the list: one info hash per line, as 40 hexadecimal digits.
    ///
    /// Example: `"/etc/tidings/info-hashes.txt"`
    #[serde(with = "off")]
    pub path: Option<PathBuf>,
}

/// How the access list is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessMode {
    /// No list: every torrent is served.
    #[default]
    Off,
    /// Only listed torrents are served.
    Allow,
    /// Listed torrents are refused.
    Deny,
}
