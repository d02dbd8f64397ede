//! Sampled client statistics: top talkers and client software.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ipnet::IpNet;
use parking_lot::Mutex;
use tidings_common::clock::{Clock, Now};
use tidings_swarm::{Busiest, SAMPLED};
use tidings_telemetry::pseudonyms::{Pseudonym, Pseudonyms};

/// Client software by peer id prefix (BEP 20).
const PROGRAMS: [([u8; 3], &str); 21] = [
    (*b"-AZ", "vuze"),
    (*b"-BC", "bitcomet"),
    (*b"-BI", "biglybt"),
    (*b"-BT", "bittorrent"),
    (*b"-DE", "deluge"),
    (*b"-FD", "free_download_manager"),
    (*b"-FW", "frostwire"),
    (*b"-KT", "ktorrent"),
    (*b"-LT", "libtorrent"),
    (*b"-PI", "picotorrent"),
    (*b"-SD", "xunlei"),
    (*b"-TR", "transmission"),
    (*b"-UE", "utorrent"),
    (*b"-UM", "utorrent"),
    (*b"-UT", "utorrent"),
    (*b"-UW", "utorrent"),
    (*b"-WW", "webtorrent"),
    (*b"-XL", "xunlei"),
    (*b"-lt", "rtorrent"),
    (*b"-qB", "qbittorrent"),
    (*b"A2-", "aria2"),
];
const OTHER: &str = "other";

/// A client that sends many requests.
#[derive(Debug)]
pub struct BusySender {
    /// Its IPv4 address or IPv6 /64, which only the holder of the admin token may see.
    pub network: IpNet,
    pub pseudonym: Pseudonym,
    /// A lower bound.
    pub requests_per_second: f64,
}

/// Counts of sampled requests. Shared by all threads.
pub struct ClientStats {
    names: Pseudonyms,
    random: fn() -> u64,
    /// By IPv4 address or IPv6 /64.
    busiest: Mutex<Busiest<IpNet>>,
    programs: [AtomicU64; PROGRAMS.len() + 1],
}

impl ClientStats {
    /// `random` picks the samples.
    pub fn new(names: Pseudonyms, random: fn() -> u64) -> Self {
        Self { names, random, busiest: Mutex::default(), programs: Default::default() }
    }

    /// The pseudonyms under which the busiest clients are listed.
    pub fn pseudonyms(&self) -> &Pseudonyms {
        &self.names
    }

    /// Counts one in [`SAMPLED`] of the announces that it is called for.
    pub(crate) fn sample(&self, client: IpAddr, peer_id: impl FnOnce() -> Option<[u8; 20]>, clock: &dyn Clock) {
        if (self.random)().is_multiple_of(SAMPLED as u64) {
            self.count(client, peer_id().as_ref(), clock.now());
        }
    }

    /// Counts a sampled request, which represents [`SAMPLED`] requests. Only announces have a peer id.
    pub fn count(&self, client: IpAddr, peer_id: Option<&[u8; 20]>, now: Now) {
        let client = client.to_canonical();
        let network = IpNet::new_assert(client, if client.is_ipv4() { 32 } else { 64 }).trunc();
        self.busiest.lock().count(network, now.uptime.since_start());
        if let Some(peer_id) = peer_id {
            self.programs[program(peer_id)].fetch_add(SAMPLED as u64, Relaxed);
        }
    }

    /// Returns the top `limit` clients of the last five to ten minutes.
    pub fn busiest(&self, now: Now, limit: usize) -> Vec<BusySender> {
        let busiest = self.busiest.lock().list(now.uptime.since_start(), limit);
        let describe = |(network, requests_per_second): (IpNet, f64)| BusySender {
            network,
            pseudonym: self.names.name(network.addr(), now),
            requests_per_second,
        };
        busiest.into_iter().map(describe).collect()
    }

    /// Estimated announces since startup, by client software.
    pub fn programs(&self) -> BTreeMap<&'static str, u64> {
        let names = PROGRAMS.iter().map(|(_, name)| *name).chain([OTHER]);
        let mut sums = BTreeMap::new();
        for (name, count) in names.zip(&self.programs) {
            *sums.entry(name).or_default() += count.load(Relaxed);
        }
        sums
    }
}

/// Returns the name of the program that uses a peer id, if it is a well-known one.
pub(crate) fn software(peer_id: &[u8; 20]) -> Option<&'static str> {
    PROGRAMS.get(program(peer_id)).map(|(_, name)| *name)
}

/// Index into `ClientStats::programs`.
fn program(peer_id: &[u8; 20]) -> usize {
    PROGRAMS.iter().position(|(code, _)| peer_id.starts_with(code)).unwrap_or(PROGRAMS.len())
}

#[cfg(test)]
mod tests {

    use tidings_common::clock::Uptime;

    use super::*;

    #[test]
    fn counts_by_software_and_pseudonym() {
        let stats = ClientStats::new(Pseudonyms::random(rand::random), rand::random);
        let now = Now { uptime: Uptime::from_secs(10), ..Now::default() };
        let [one, two]: [IpAddr; 2] = ["192.0.2.1", "192.0.2.2"].map(|ip| ip.parse().unwrap());
        for peer_id in
            [b"-qB5110-abcdefghijkl", b"-qB4650-abcdefghijkl", b"-zz1000-abcdefghijkl", b"A2-1-37-0-abcdefghij"]
        {
            stats.count(one, Some(peer_id), now);
        }
        stats.count(two, None, now);
        let programs = stats.programs();
        assert_eq!(["qbittorrent", "aria2", OTHER, "utorrent"].map(|name| programs[name]), [32, 16, 16, 0]);
        let busiest = stats.busiest(now, 5);
        assert_eq!(busiest.len(), 2);
        assert!(
            busiest[0].pseudonym == stats.names.name(one, now) && busiest[0].network == IpNet::from(one),
            "{busiest:?}"
        );
    }
}
