//! Who is served: networks that are blocked, limits on the rate of a client's requests, and info hashes that are allowed or
//! denied. The same for UDP and HTTP; a request that another node has accepted is not checked again.

mod client_stats;
mod emergency;
mod info_hashes;
mod list_file;
mod networks;
mod rate_limits;
pub mod shared;
mod torrents;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use ipnet::IpNet;

pub use client_stats::ClientStats;
pub use emergency::{Emergency, LONGEST_INTERVAL};
pub use list_file::{ListError, read_list};
pub use networks::{BlocklistEntry, Networks, parse_blocklist_line, read_networks};
pub use rate_limits::RequestKind;
pub use torrents::TorrentList;

use rate_limits::RateLimits;
use shared::SharedLists;
use tidings_common::config::Settings;
use tidings_protocol::InfoHash;

/// Decides about the requests of clients. Shared by all threads.
pub struct Access {
    lists: ArcSwap<AccessLists>,
    /// Also has the addresses where this node listens: its readiness checks come from there, and must not fail because of a
    /// blocklist with its whole data centre, or because of what strangers send.
    exempt: Networks,
    rates: RateLimits,
    emergency: Arc<Emergency>,
    stats: ClientStats,
}

/// What operators keep in files, replaced as a whole by a reload.
#[derive(Debug, Default)]
pub struct FileLists {
    /// Which info hashes are served.
    pub torrents: TorrentList,
    /// Networks whose clients are not served.
    pub blocked: Networks,
}

/// All lists that decide whether a request is served.
#[derive(Clone, Debug, Default)]
pub struct AccessLists {
    files: Arc<FileLists>,
    shared: Arc<SharedLists>,
}

/// Why a client is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its network is blocked.
    Blocked,
    /// It sends more requests than it may.
    TooMany,
    /// The node already answers as many requests as it may in emergency mode.
    Emergency,
}

impl FileLists {
    /// Reads the files that the settings name.
    ///
    /// # Errors
    /// When one of them cannot be read or holds something else.
    pub fn load(settings: &Settings) -> Result<Self, ListError> {
        let blocked = match &settings.clients.blocked {
            Some(path) => Networks::load(path)?,
            None => Networks::default(),
        };
        Ok(Self { torrents: TorrentList::load(&settings.access_list)?, blocked })
    }

    /// Whether neither list is in use.
    pub fn is_off(&self) -> bool {
        matches!(self.torrents, TorrentList::Off) && self.blocked.is_empty()
    }
}

impl AccessLists {
    /// Whether requests for `info_hash` are served.
    #[inline]
    pub fn permits(&self, info_hash: &InfoHash) -> bool {
        let is_allowed = || match &self.files.torrents {
            TorrentList::Allow(hashes) => hashes.contains(info_hash) || self.shared.allowed.contains(info_hash),
            torrents => torrents.permits(info_hash),
        };
        !self.shared.denied.contains(info_hash) && is_allowed()
    }

    /// Whether some info hashes are not served.
    #[inline]
    pub fn have_torrents(&self) -> bool {
        !matches!(self.files.torrents, TorrentList::Off) || !self.shared.denied.is_empty()
    }

    /// Brings into the cache what [`Self::permits`] reads first. Called for a whole batch, so that its cache misses overlap.
    pub fn touch(&self, info_hashes: &[InfoHash]) {
        self.files.torrents.touch(info_hashes);
        self.shared.denied.touch(info_hashes);
    }

    /// Whether the program of a client is served. `peer_id` is called only if it matters.
    #[inline]
    pub fn serve(&self, peer_id: impl FnOnce() -> Option<[u8; 20]>) -> bool {
        self.shared.serves(peer_id)
    }

    /// Whether clients with this user agent are served over HTTP.
    pub fn serve_agent(&self, agent: &[u8]) -> bool {
        self.shared.serves_agent(agent)
    }

    fn block_none(&self) -> bool {
        self.files.blocked.is_empty() && self.shared.blocked.is_empty()
    }

    fn block(&self, client: IpAddr) -> bool {
        self.files.blocked.contains(client) || self.shared.blocked.contains(client)
    }
}

impl Access {
    /// Serves by these lists and settings. `seed` is secret and random: anyone who knows it could make other clients
    /// share a limit.
    pub fn new(files: FileLists, settings: &Settings, seed: u64, emergency: Arc<Emergency>) -> Self {
        let Settings { announce, clients, .. } = settings;
        // At a wildcard address the node checks itself over loopback.
        let own = announce.udp.iter().chain(&announce.http).map(|addr| match addr.ip().to_canonical() {
            ip if !ip.is_unspecified() => IpNet::from(ip),
            IpAddr::V4(_) => IpNet::from(IpAddr::from(Ipv4Addr::LOCALHOST)),
            IpAddr::V6(_) => IpNet::from(IpAddr::from(Ipv6Addr::LOCALHOST)),
        });
        let exempt = clients.exempt.iter().copied().chain(own).collect();
        let lists = AccessLists { files: Arc::new(files), ..AccessLists::default() };
        Self {
            lists: ArcSwap::from_pointee(lists),
            exempt,
            rates: RateLimits::new(clients, seed),
            emergency,
            stats: ClientStats::new(rand::random),
        }
    }

    /// The current lists, for a few requests.
    #[inline]
    pub fn lists(&self) -> Guard<Arc<AccessLists>> {
        self.lists.load()
    }

    /// The current lists, to be kept.
    pub fn all_lists(&self) -> Arc<AccessLists> {
        self.lists.load_full()
    }

    /// Replaces the lists from files, from the next request on.
    pub fn replace(&self, files: FileLists) {
        let files = Arc::new(files);
        self.lists.rcu(|lists| AccessLists { files: files.clone(), shared: lists.shared.clone() });
    }

    /// Replaces the shared lists, from the next request on.
    pub fn share(&self, shared: SharedLists) {
        let shared = Arc::new(shared);
        self.lists.rcu(|lists| AccessLists { files: lists.files.clone(), shared: shared.clone() });
    }

    /// Counts a request of a client, with its canonical address, at this uptime.
    ///
    /// # Errors
    /// [`Refusal`], if it is not to be served.
    #[inline]
    pub fn admit(
        &self,
        lists: &AccessLists,
        request: RequestKind,
        client: IpAddr,
        uptime: Duration,
    ) -> Result<(), Refusal> {
        let emergency = self.emergency.is_on(uptime);
        if (lists.block_none() && self.rates.are_off(request) && !emergency) || self.exempt.contains(client) {
            return Ok(());
        }
        if lists.block(client) {
            return Err(Refusal::Blocked);
        }
        if !self.rates.allow(request, client, uptime, self.emergency.divide_rates(uptime)) {
            return Err(Refusal::TooMany);
        }
        if emergency && !self.emergency.admits(uptime) { Err(Refusal::Emergency) } else { Ok(()) }
    }

    /// Counts an announce for a torrent, or returns false if there are more than may be served and its client is not exempt.
    #[inline]
    pub fn admit_torrent(&self, info_hash: &InfoHash, client: IpAddr, uptime: Duration) -> bool {
        self.rates.allow_torrent(info_hash, uptime) || self.exempt.contains(client)
    }

    pub fn stats(&self) -> &ClientStats {
        &self.stats
    }

    /// Whether the node is in emergency mode.
    pub fn emergency(&self) -> &Emergency {
        &self.emergency
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_common::clock::Now;
    use tidings_common::config::{self, Clients};

    #[test]
    fn blocked_and_greedy_clients_are_refused_and_exempt_ones_never() {
        let clients = Clients { announces: 1, burst: 1, ..Clients::default() };
        let settings = Settings { clients, ..Settings::default() };
        let blocked = ["203.0.113.0/24", "127.0.0.0/8"].into_iter().map(|net| net.parse::<IpNet>().unwrap());
        let lists = FileLists { blocked: blocked.collect(), ..FileLists::default() };
        let access = Access::new(lists, &settings, 7, Arc::new(Emergency::new(&settings)));
        let admit = |client: &str| {
            let client = client.parse().unwrap();
            access.admit(&access.lists(), RequestKind::Announce, client, Duration::from_secs(5))
        };
        assert_eq!(admit("203.0.113.9"), Err(Refusal::Blocked));
        assert_eq!([admit("198.51.100.1"), admit("198.51.100.1")], [Ok(()), Err(Refusal::TooMany)]);
        // The node's own address is served: published blocklists may contain all private networks.
        assert_eq!([admit("127.0.0.1"), admit("127.0.0.1")], [Ok(()); 2]);
        access.replace(FileLists::default());
        assert_eq!(admit("203.0.113.9"), Ok(()));
        access.emergency.set_end(6_000, Now { uptime: Duration::from_secs(5), wall_millis: 5_000 });
        assert_eq!(admit("203.0.113.10"), Err(Refusal::TooMany), "a quarter of a request a second");
    }

    #[test]
    fn readiness_checks_are_served_whatever_strangers_send() {
        let (uptime, info_hash) = (Duration::from_secs(5), InfoHash(*b"tidings readiness v1"));
        let clients = Clients { connects: 1, torrent_announces: 1, burst: 1, ..Clients::default() };
        let announce = config::Announce { udp: vec!["[2001:db8::1]:6969".parse().unwrap()], ..Default::default() };
        let emergency = config::Emergency { requests: 1, ..Default::default() };
        let settings = Settings { announce, clients, emergency, ..Settings::default() };
        let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
        let [own, loopback, neighbour] = ["2001:db8::1", "127.0.0.1", "2001:db8::2"].map(|ip| ip.parse().unwrap());

        let admitted = (0..1000).filter(|_| access.admit_torrent(&info_hash, neighbour, uptime)).count();
        assert_eq!(admitted, 1);
        assert!([own, loopback].iter().all(|client| access.admit_torrent(&info_hash, *client, uptime)));

        // Connects with forged addresses of the node's network, and then an emergency in which no other client is served.
        let admit = |request, client| access.admit(&access.lists(), request, client, uptime);
        assert_eq!([(); 2].map(|()| admit(RequestKind::Connect, neighbour)), [Ok(()), Err(Refusal::TooMany)]);
        assert_eq!(admit(RequestKind::Connect, own), Ok(()));
        access.emergency.set_end(6_000, Now { uptime, wall_millis: 5_000 });
        assert_eq!(admit(RequestKind::Announce, neighbour), Err(Refusal::Emergency));
        assert_eq!(admit(RequestKind::Announce, own), Ok(()));
    }
}
