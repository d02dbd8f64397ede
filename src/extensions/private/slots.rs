//! Download slots: the limit of a site on the torrents that a user downloads at once.
//!
//! Each node decides from the announces that it has received or that others have pushed to it, without waiting. Nodes that
//! grant the last slot at the same time all find out, and the latest downloads lose theirs at their next announce.

use std::collections::HashMap;
use std::net::SocketAddr;

use parking_lot::Mutex;
use tidings_accounting::{AccountId, Entry};
use tidings_protocol::Event;

/// Maximum number of clients that are remembered for one download.
const MAX_CLIENTS: usize = 16;

/// The downloads of the users whose slots are limited.
pub(crate) struct Slots {
    /// Each list is in the order in which the downloads began.
    by_user: Mutex<HashMap<u32, Vec<Download>>>,
    /// Returns the seconds of silence after which a download frees its slot.
    ttl: Box<dyn Fn() -> u16 + Send + Sync>,
}

/// Times are in seconds since the Unix epoch.
struct Download {
    torrent: u64,
    began: u32,
    /// The clients that download it, and when each was seen. Oldest first.
    clients: Vec<(Downloader, u32)>,
}

/// A client of a user.
#[derive(Clone, Copy)]
pub(crate) struct Downloader {
    pub stream: u64,
    pub addr: SocketAddr,
}

impl Downloader {
    /// As in a swarm, a client that has crashed is replaced by the next one at its address.
    fn replaces(self, other: Self) -> bool {
        self.stream == other.stream || self.addr == other.addr
    }
}

impl Slots {
    pub(crate) fn new(ttl: impl Fn() -> u16 + Send + Sync + 'static) -> Self {
        Self { by_user: Mutex::default(), ttl: Box::new(ttl) }
    }

    /// Takes or renews one of the user's `limit` slots, and returns whether there is one. `now` is in seconds since the
    /// Unix epoch.
    pub(crate) fn request(&self, id: AccountId, client: Downloader, limit: u32, now: u32) -> bool {
        let mut by_user = self.by_user.lock();
        let downloads = by_user.entry(id.user).or_default();
        self.expire(downloads, now);
        let has_slot = has_slot(downloads, id.torrent, limit);
        if has_slot {
            occupy(downloads, id.torrent, client, now);
        } else {
            vacate(downloads, id.torrent, client);
        }
        has_slot
    }

    /// Returns what [`Self::request`] would, without taking a slot.
    pub(crate) fn would_grant(&self, id: AccountId, limit: u32, now: u32) -> bool {
        let mut by_user = self.by_user.lock();
        let Some(downloads) = by_user.get_mut(&id.user) else { return has_slot(&[], id.torrent, limit) };
        self.expire(downloads, now);
        has_slot(downloads, id.torrent, limit)
    }

    /// Notes that a client has completed or stopped. The slot is free once all its clients have.
    pub(crate) fn release(&self, id: AccountId, client: Downloader) {
        if let Some(downloads) = self.by_user.lock().get_mut(&id.user) {
            vacate(downloads, id.torrent, client);
        }
    }

    /// Follows the decision of another node about a user whose slots are limited.
    pub(crate) fn observe(&self, Entry { account, time, report, .. }: &Entry) {
        let Some(details) = &report.client else { return };
        let client = Downloader { stream: report.stream, addr: details.addr };
        if !details.is_visible || report.left == 0 || report.event == Event::Stopped {
            return self.release(*account, client);
        }
        let mut by_user = self.by_user.lock();
        let downloads = by_user.entry(account.user).or_default();
        self.expire(downloads, *time);
        occupy(downloads, account.torrent, client, *time);
    }

    fn expire(&self, downloads: &mut Vec<Download>, now: u32) {
        let ttl = u32::from((self.ttl)());
        for download in downloads.iter_mut() {
            download.clients.retain(|(_, seen)| seen.abs_diff(now) <= ttl);
        }
        downloads.retain(|download| !download.clients.is_empty());
    }
}

fn has_slot(downloads: &[Download], torrent: u64, limit: u32) -> bool {
    let position = downloads.iter().position(|download| download.torrent == torrent);
    position.unwrap_or(downloads.len()) < limit as usize
}

fn occupy(downloads: &mut Vec<Download>, torrent: u64, client: Downloader, now: u32) {
    let Some(Download { clients, .. }) = downloads.iter_mut().find(|download| download.torrent == torrent) else {
        downloads.push(Download { torrent, began: now, clients: vec![(client, now)] });
        downloads.sort_by_key(|download| (download.began, download.torrent));
        return;
    };
    clients.retain(|(other, _)| !client.replaces(*other));
    clients.push((client, now));
    clients.drain(..clients.len().saturating_sub(MAX_CLIENTS));
}

fn vacate(downloads: &mut Vec<Download>, torrent: u64, client: Downloader) {
    for download in downloads.iter_mut().filter(|download| download.torrent == torrent) {
        download.clients.retain(|(other, _)| !client.replaces(*other));
    }
    downloads.retain(|download| !download.clients.is_empty());
}

#[cfg(test)]
mod tests {
    use tidings_accounting::{Client, LedgerTime, Report};

    use super::*;

    const TTL: u32 = 100;

    fn account(torrent: u64) -> AccountId {
        AccountId::new(1, torrent)
    }

    fn client(number: u16) -> Downloader {
        Downloader { stream: number.into(), addr: ([192, 0, 2, 1], number).into() }
    }

    fn slots() -> Slots {
        Slots::new(|| TTL as u16)
    }

    fn entry(torrent: u64, time: u32, is_visible: bool) -> Entry {
        let addr = client(0).addr;
        let client = Client { peer_id: [0; 20], addr, agent: String::new(), is_visible };
        let report = Report { left: 1, client: Some(Box::new(client)), ..Report::default() };
        Entry { account: account(torrent), stamp: LedgerTime::ZERO, time, report }
    }

    #[test]
    fn slot_is_free_once_its_own_client_ends_or_falls_silent() {
        let slots = slots();
        assert!(slots.request(account(1), client(0), 1, 0));
        assert!(!slots.request(account(2), client(0), 1, 0));
        assert!(slots.request(account(1), client(9), 1, 0));
        slots.release(account(1), client(9));
        assert!(!slots.request(account(2), client(0), 1, 0), "another client has ended");
        let restarted = Downloader { stream: 7, ..client(0) };
        assert!(slots.request(account(1), restarted, 1, 0));
        slots.release(account(1), restarted);
        assert!(slots.request(account(2), client(0), 1, 0));
        assert!(!slots.request(account(3), client(0), 1, TTL));
        assert!(slots.request(account(3), client(0), 1, TTL + 1));
        assert!(!slots.request(account(3), client(0), 0, TTL + 1), "the limit was lowered");
    }

    #[test]
    fn nodes_that_grant_at_once_settle_on_the_same_downloads() {
        let nodes = [slots(), slots(), slots()];
        let mut granted = Vec::new();
        for time in 0..3 {
            let decide = |torrent| (torrent, nodes[torrent as usize % 3].request(account(torrent), client(0), 2, time));
            let decisions: Vec<_> = (0..20).rev().map(decide).collect();
            for (torrent, has_slot) in &decisions {
                for node in &nodes {
                    node.observe(&entry(*torrent, time, *has_slot));
                }
            }
            granted.push(decisions.iter().filter(|(_, has_slot)| *has_slot).count());
        }
        assert_eq!(granted, [6, 2, 2]);
    }
}
