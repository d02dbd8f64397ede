//! What the owners see of the download counts. It does no I/O.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use itertools::Itertools;
use parking_lot::RwLock;
use tidings_common::clock::{Clock, Now};
use tidings_protocol::{Announce, Host, InfoHash};
use tidings_swarm::Listing;
use tokio::sync::{Notify, watch};

use super::totals::Totals;
use crate::access::Access;

/// Takes the reports of downloads, and gives the counts.
pub struct Counter {
    pub(super) access: Arc<Access>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) totals: RwLock<Totals>,
    /// Spares the announces of an open tracker the lock.
    pub(super) has_counts: AtomicBool,
    pub(super) reported: Notify,
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Counter")
    }
}

impl Listing for Counter {
    fn is_listed(&self, info_hash: &InfoHash) -> bool {
        self.access.lists().allows(info_hash) || self.get(info_hash).is_some()
    }

    fn adopt(&self, info_hash: InfoHash, count: u32) {
        if self.get(&info_hash).unwrap_or(0) < count && self.totals.write().raise(info_hash, count, self.now()) {
            self.wake();
        }
    }
}

impl Counter {
    pub(super) fn new(access: Arc<Access>, clock: Arc<dyn Clock>) -> Self {
        Self { access, clock, totals: RwLock::default(), has_counts: AtomicBool::new(false), reported: Notify::new() }
    }

    /// Returns a torrent's count, or `None` if it has none.
    #[inline]
    pub fn get(&self, info_hash: &InfoHash) -> Option<u32> {
        if self.has_counts.load(Relaxed) { self.totals.read().get(info_hash) } else { None }
    }

    /// Returns the sum of all counts.
    pub fn sum(&self) -> u64 {
        self.totals.read().sum
    }

    /// Returns the number of reports since the start that were left out, for a limit or because nobody could store them.
    pub fn missed(&self) -> u64 {
        self.totals.read().missed
    }

    /// Returns the hashes under which counts are stored, in order.
    pub fn torrents(&self) -> Vec<InfoHash> {
        let rows = self.totals.read().rows.clone();
        rows.iter().map(|((hash, _), _)| InfoHash(**hash)).dedup().collect()
    }

    /// Whether a count has yet to be written.
    pub fn has_unwritten(&self) -> bool {
        !self.totals.read().unwritten.is_empty()
    }

    /// Counts the download that an announce reports, unless its client has been counted, or its host or `user` has had its
    /// share.
    pub(crate) fn add(&self, announce: &Announce, user: Option<u32>) {
        let Announce { info_hash, client, peer, .. } = *announce;
        let Now { uptime, wall_millis: time } = self.clock.now();
        let ttl = self.ttl_millis();
        let mut totals = self.totals.write();
        let last = totals.last_report(info_hash, client, u64::MAX);
        // A client that goes on saying `completed` would count again once its hash is forgotten. Some of its repetitions
        // are therefore stored too. They add nothing, but keep the hash known.
        if last.is_some_and(|last| !(ttl / 4..=ttl).contains(&time.saturating_sub(last))) {
            return;
        }
        // Users share addresses, so each has the share of a host. The bearers of invite tokens are user 0.
        let host = match user {
            Some(user @ 1..) => Host { prefix: !u64::from(user), id: !u64::from(user) },
            _ => self.access.host(peer.ip()),
        };
        // Without the hash, a download could not be told from a repetition.
        if client != 0 && totals.has_room() && self.access.rates.allow_download(host, info_hash, uptime) {
            totals.add(info_hash, client, time);
            self.wake();
        } else if last.is_none() {
            totals.missed += 1;
        }
    }

    /// Notes a report that may have been a download, but is left out.
    pub(crate) fn miss(&self) {
        self.totals.write().missed += 1;
    }

    /// Notifies the receiver whenever a torrent may have become [listed](Listing::is_listed).
    pub(crate) fn list_changes(&self) -> watch::Receiver<()> {
        self.access.changes()
    }

    pub(super) fn now(&self) -> u64 {
        self.clock.now().wall_millis
    }

    pub(super) fn ttl_millis(&self) -> u64 {
        1000 * u64::from(self.access.emergency().peer_ttl(self.clock.uptime()))
    }

    fn wake(&self) {
        self.has_counts.store(true, Relaxed);
        self.reported.notify_one();
    }
}
