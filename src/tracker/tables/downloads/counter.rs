//! What the owners see of the download counts. It does no I/O.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use itertools::Itertools;
use parking_lot::RwLock;
use tidings_common::clock::Clock;
use tidings_protocol::InfoHash;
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

    /// Returns the number of downloads since the start that were not counted, because they could not be written in time.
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

    /// Counts the download of the client with this [hash](tidings_protocol::client_hash), unless it has been counted.
    pub(crate) fn add(&self, info_hash: InfoHash, client: u32) {
        // Without the hash, a download could not be told from a repetition.
        if client != 0 && self.totals.write().add(info_hash, client, self.now()) {
            self.wake();
        }
    }

    /// Notifies the receiver whenever a torrent may have become [listed](Listing::is_listed).
    pub(crate) fn list_changes(&self) -> watch::Receiver<()> {
        self.access.changes()
    }

    pub(super) fn now(&self) -> u64 {
        self.clock.now().wall_millis
    }

    fn wake(&self) {
        self.has_counts.store(true, Relaxed);
        self.reported.notify_one();
    }
}
