//! Notices a private address that brings many different clients.
//!
//! A proxy, a container runtime or source NAT has then replaced the clients' own addresses. Every request is served, but
//! the peers in the replies lead nowhere.

use std::net::IpAddr;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use tidings_common::clock::Uptime;
use tidings_protocol::{Announce, Event, InfoHash};

/// More clients than one machine is likely to run.
const MANY_CLIENTS: usize = 12;
/// An address with many clients soon sends an announce, so it is among the first ones that are seen.
const MAX_ADDRESSES: usize = 1024;
/// The peer ID prefixes of `tidings load` and `tidings probe`, which invent their clients.
const OWN_TOOLS: [&[u8]; 2] = [b"-TL0001-", b"-TI0000-"];

/// The clients at private addresses, as far as they have announced within one interval.
pub struct SharedAddresses {
    interval: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When `clients` was last emptied.
    since: Uptime,
    clients: HashMap<IpAddr, Vec<Client>>,
    found: Option<(IpAddr, Uptime)>,
}

struct Client {
    peer_id: [u8; 20],
    port: u16,
    info_hash: InfoHash,
    is_seeder: bool,
}

impl Client {
    /// libtorrent and Transmission have another peer ID for each torrent, but one port for all.
    fn may_be(&self, other: &Self) -> bool {
        self.peer_id == other.peer_id || (self.port == other.port && self.info_hash != other.info_hash)
    }
}

impl SharedAddresses {
    /// `interval` is the announce interval, within which every client is heard from.
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, state: Mutex::default() }
    }

    /// Notes an announce that has come from the private address `ip`.
    #[inline(never)]
    pub(super) fn note(&self, ip: IpAddr, announce: &Announce, peer_id: [u8; 20], now: Uptime) {
        if OWN_TOOLS.iter().any(|prefix| peer_id.starts_with(prefix)) {
            return;
        }
        // No announce waits for this, and the next one will do as well.
        let Some(mut state) = self.state.try_lock() else { return };
        if now.duration_since(state.since) > self.interval {
            state.since = now;
            state.clients.clear();
        }
        if state.clients.len() == MAX_ADDRESSES && !state.clients.contains_key(&ip) {
            return;
        }
        let client =
            Client { peer_id, port: announce.peer.port(), info_hash: announce.info_hash, is_seeder: announce.seeder };
        let known = state.clients.entry(ip).or_default();
        if announce.event == Event::Stopped {
            known.retain(|other| other.peer_id != peer_id);
        } else if !known.iter().any(|other| other.may_be(&client)) {
            known.truncate(MANY_CLIENTS - 1);
            known.push(client);
        }
        // An operator may seed each torrent with a process of its own.
        if known.len() == MANY_CLIENTS && known.iter().any(|client| !client.is_seeder) {
            known.clear();
            state.found = Some((ip, now));
        }
    }

    /// Returns the private address that has last brought many clients, if that was within the interval.
    pub fn latest(&self, now: Uptime) -> Option<IpAddr> {
        let (ip, at) = self.state.lock().found?;
        (now.duration_since(at) <= self.interval).then_some(ip)
    }
}

#[cfg(test)]
mod tests {
    use tidings_protocol::PeerAddr;

    use super::*;

    const IP: [u8; 4] = [172, 17, 0, 1];

    fn announce(port: u8, torrent: u8) -> Announce {
        Announce {
            info_hash: InfoHash([torrent; 20]),
            peer: PeerAddr::new(IP.into(), 6881 + u16::from(port)),
            event: Event::Started,
            seeder: false,
            has_downloaded: false,
            num_want: 0,
            takes_both_families: false,
        }
    }

    /// `client` maps a number to a peer ID, a port and a torrent. An announce arrives every `seconds`.
    fn announce_100(seconds: u64, client: impl Fn(u8) -> (u8, u8, u8)) -> SharedAddresses {
        let addresses = SharedAddresses::new(Duration::from_mins(30));
        for number in 0..100 {
            let (peer_id, port, torrent) = client(number);
            let announce = announce(port, torrent);
            addresses.note(IP.into(), &announce, [peer_id; 20], Uptime::from_secs(seconds * u64::from(number)));
        }
        addresses
    }

    #[test]
    fn different_clients_are_noticed_until_an_interval_has_passed() {
        let by_port = announce_100(0, |number| (number, number, number));
        let by_peer_id = announce_100(0, |number| (number, 0, number % 4));
        for addresses in [by_port, by_peer_id] {
            assert_eq!(addresses.latest(Uptime::from_secs(1800)), Some(IP.into()));
            assert_eq!(addresses.latest(Uptime::from_secs(1801)), None);
        }
    }

    #[test]
    fn neither_seeders_alone_nor_clients_that_have_stopped_are_noticed() {
        let addresses = SharedAddresses::new(Duration::from_mins(30));
        let note = |number: u8, event, seeder| {
            let announce = Announce { event, seeder, ..announce(number, number) };
            addresses.note(IP.into(), &announce, [number; 20], Uptime::ZERO);
            addresses.latest(Uptime::ZERO)
        };
        for number in 0..20 {
            assert_eq!([note(number, Event::Started, false), note(number, Event::Stopped, false)], [None; 2]);
        }
        assert!((20..40).all(|number| note(number, Event::Started, true).is_none()));
        assert_eq!(note(40, Event::Started, false), Some(IP.into()));
    }

    #[test]
    fn few_clients_are_not_noticed_however_many_torrents_and_restarts_they_have() {
        let seedboxes = announce_100(0, |number| (number, number % 5, number));
        assert_eq!(seedboxes.latest(Uptime::ZERO), None);
        let restarts = announce_100(300, |number| (number, number, 0));
        assert_eq!(restarts.latest(Uptime::from_secs(99 * 300)), None);
    }
}
