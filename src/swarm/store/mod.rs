//! The swarm store: announces, peer selection, expiry and quota enforcement.

mod allowances;
mod clients;
mod downloads;
mod expiry;
mod filter;
mod partitions;
mod prefetch;
mod replicated;
mod replies;
mod search;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub use self::replies::{Concentration, Explanation, PeerCount, Withheld};
pub use allowances::PREFIX_FACTOR;
use foldhash::HashMap;
pub use replicated::Merged;
pub use replies::Reply;
pub use search::{FoundPeer, PeersOf, SearchCursor};
use tidings_protocol::{Announce, Counts, Event, InfoHash};

#[cfg(test)]
pub(crate) use self::allowances::MAX_USER_RECORDS;
use self::allowances::NewPeer;
#[cfg(test)]
pub(crate) use self::clients::MAX_MATCHED;
pub use self::downloads::Listing;
use self::downloads::reports_download;
use self::expiry::SweepCursor;
use self::filter::Filtering;
pub use self::filter::PeerFilter;
use super::PartitionCount;
use super::digest::Digest;
use super::index::Index;
use super::peers::Peers;
use super::quota::{Quota, Totals};
use super::record::{AddressFamily, Record, Second};
use super::reply::{Intervals, Selector, Stage};
use super::slab::Slab;
use super::stamp::{HlcTime, Role, Stamp};
use crate::partition::KeyedHash;

/// One swarm: 64 bytes for IPv4 as long as it has no more than two peers.
#[derive(Debug)]
struct Swarm<F: AddressFamily> {
    info_hash: InfoHash,
    completed: u32,
    peers: Peers<F>,
}

impl<F: AddressFamily> Swarm<F> {
    fn counts(&self) -> Counts {
        Counts { completed: self.completed, ..self.peers.counts() }
    }
}

/// A limit on stored peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Swarms or peers on the node.
    Node,
    /// Peers in one swarm.
    Swarm,
    /// Peers of one host, prefix or user, in a swarm or on the node.
    Host,
}

/// The result of [`Store::announce`]. It is valid until the store is next modified.
#[derive(Debug)]
pub struct AppliedAnnounce<F: AddressFamily> {
    /// The swarm's counts in this family, this announce included.
    pub counts: Counts,
    /// The record to replicate. `None` if the announce was not stored, or was an unchanged renewal that is not due for
    /// replication (`Record::renewal_due`).
    pub change: Option<Record<F>>,
    /// The stamp of the peer's record. `None` if the announce was not stored.
    pub stamp: Option<Stamp>,
    /// The time of the record that kept the announce from being stored, because it is no older.
    pub superseded_by: Option<HlcTime>,
    /// The limit that kept a new peer from being stored.
    pub refused_by: Option<Limit>,
    /// How far the client has come, judging by the announce and the peer's earlier record.
    pub stage: Stage,
    /// The announce reports a download, and the store leaves it to the [`Listing`] to count it.
    pub is_listed_download: bool,
    role: Role,
    /// Whether the swarm had a record with this key.
    was_known: bool,
    at: Option<usize>,
    key: F::Key,
}

/// One owner's swarms of one address family. Swarms are packed in a slab, with an index per partition so that each
/// partition can be scanned or dropped independently.
pub struct Store<F: AddressFamily> {
    hash: KeyedHash,
    ttl: u16,
    intervals: Intervals,
    selector: Box<Selector<F>>,
    quota: Arc<Quota>,
    swarms: Slab<Swarm<F>>,
    /// For each swarm, a lower bound on [`Record::seen`]. Separate, so that a sweep reads two bytes per idle swarm.
    oldest: Slab<Second>,
    /// One per partition, or none unless [enabled](Store::enable_digests).
    digests: Box<[Digest]>,
    /// One per partition. Indexes of other owners' partitions stay empty.
    indexes: Box<[Index]>,
    totals: Totals,
    sweep: SweepCursor,
    filtering: Filtering,
    listing: Option<Arc<dyn Listing>>,
    /// The swarms below this position have yet to be checked against the listing.
    unchecked: usize,
    /// The completed counts that have changed since [`Store::take_download_changes`], with their values at that time.
    earlier_counts: HashMap<InfoHash, u32>,
    keeps_all_stops: bool,
    keeps_in_region: bool,
}

impl<F: AddressFamily> Store<F> {
    /// Creates an empty store. `ttl` is the peer lifetime in seconds, and must be at least a minute below
    /// [`Second::MAX_AGE`] to leave time for the sweep.
    pub fn new(hash: KeyedHash, partitions: PartitionCount, ttl: u16, quota: Arc<Quota>) -> Self {
        debug_assert!(ttl <= Second::MAX_AGE - 60);
        let indexes = vec![Index::default(); usize::from(partitions.get())].into_boxed_slice();
        Self {
            hash,
            ttl,
            intervals: Intervals::UNKNOWN,
            selector: Box::default(),
            quota,
            swarms: Slab::default(),
            oldest: Slab::default(),
            digests: Box::default(),
            indexes,
            totals: Totals::default(),
            sweep: SweepCursor::default(),
            filtering: Filtering::default(),
            listing: None,
            unchecked: 0,
            earlier_counts: HashMap::default(),
            keeps_all_stops: false,
            keeps_in_region: false,
        }
    }

    /// Maintains a [`Digest`] of each partition from now on. The store must be empty.
    pub fn enable_digests(&mut self) {
        debug_assert!(self.is_empty());
        self.digests = vec![Digest::default(); self.indexes.len()].into();
    }

    /// Enables tombstones for unknown peers. In a cluster, an older record from another node could otherwise resurrect
    /// a stopped peer.
    pub fn keep_all_stops(&mut self) {
        self.keeps_all_stops = true;
    }

    /// Marks the records of all subsequent announces as region-local.
    pub fn keep_in_region(&mut self) {
        self.keeps_in_region = true;
    }

    #[cfg(test)]
    pub fn quota(&self) -> &Arc<Quota> {
        &self.quota
    }

    /// Lifetime of a peer, in seconds.
    pub fn ttl(&self) -> u16 {
        self.ttl
    }

    /// Sets the lifetime of all peers, with the same bound as in [`Store::new`].
    pub fn set_ttl(&mut self, ttl: u16) {
        self.ttl = ttl;
    }

    /// Sets the intervals that clients are given. Until then, no peer is overdue.
    pub fn set_intervals(&mut self, intervals: Intervals) {
        self.intervals = intervals;
    }

    pub fn totals(&self) -> Totals {
        Totals { swarms: self.swarms.len(), ..self.totals }
    }

    /// Applies an announce of this family. `hash` is the keyed hash of its info hash, `time` a clock reading.
    ///
    /// The announce changes nothing unless `time` is later than the peer's record. Applying it again with the same time,
    /// or merging its record from another store first, therefore has no further effect. A peer that accepts no
    /// connections is never stored.
    pub fn announce(
        &mut self,
        hash: u64,
        announce: &Announce,
        key: F::Key,
        now: Second,
        time: HlcTime,
    ) -> AppliedAnnounce<F> {
        let role = Role::of(announce);
        let at = self.find(hash, &announce.info_hash);
        if let Some(at) = at {
            self.refresh(at, now);
        }
        let known = at.and_then(|at| self.swarms[at].peers.get(key, &self.hash));
        let unexpired = known.filter(|record| !record.expired(now, self.ttl));
        let alive = unexpired.filter(|record| record.stamp.announced_role() != Role::Stopped);
        let previous = alive.filter(|old| role != Role::Leecher || old.stamp.announced_role() == Role::Leecher);
        let age = previous.map(|old| time.millis().saturating_sub(old.stamp.time().millis()) / 1_000);
        let stage = Stage::of(announce, age, self.intervals);
        let is_noop =
            !announce.peer.accepts_connections() || (role == Role::Stopped && alive.is_none() && !self.keeps_all_stops);
        let rival = if alive.is_none() { self.latest_to_displace(at, key, now) } else { None };
        let latest = known.map(|record| record.stamp).max(rival);
        let newer = latest.filter(|stamp| stamp.time() >= time);
        let is_new_peer = known.is_none() && !is_noop;
        let refused_by = if is_new_peer { self.check_new_peer(NewPeer { hash, at, key, role }, now) } else { None };
        let is_download = reports_download(announce, unexpired.map(|old| old.stamp));
        let is_listed = is_download && self.is_listed(&announce.info_hash);
        if is_listed {
            self.hand_over_count(announce.info_hash, at, 0);
        }
        // The listing tells public clients apart by their peer IDs, so their downloads need no record.
        let is_public_download = is_listed && !F::LAYOUT.has_user();
        if is_noop || newer.is_some() || refused_by.is_some() {
            // An announce that is applied again finds its own record.
            let is_own_stamp = |stamp: Stamp| stamp.time() == time && stamp.announced_role() == role;
            let is_duplicate = newer != rival && newer.is_some_and(is_own_stamp);
            return AppliedAnnounce {
                counts: self.counts(hash, &announce.info_hash),
                change: None,
                stamp: if is_duplicate { newer } else { None },
                superseded_by: if is_duplicate { None } else { newer.map(Stamp::time) },
                refused_by,
                stage,
                is_listed_download: is_public_download,
                role,
                was_known: known.is_some(),
                at,
                key,
            };
        }
        let counted = unexpired.is_some_and(|old| old.stamp.counted());
        let completes = is_download && !counted && !self.has_user_completed(at, key);
        // Partial seeds send `paused` with every announce (BEP 21), so that is a renewal too.
        let renews = matches!(announce.event, Event::None | Event::Paused);
        let unchanged = alive.filter(|old| renews && old.role() == role && !old.renewal_due(now, time, self.ttl));
        let stamp = match unchanged {
            Some(old) => old.stamp,
            None => Stamp::new(time, role, counted || completes).with_region_local(self.keeps_in_region),
        };
        let record = Record { stamp, seen: now, key };
        let at = self.put(hash, announce.info_hash, at, known, record);
        if completes && !is_listed {
            self.update_completed(hash, at, |completed| completed.saturating_add(1));
        }
        AppliedAnnounce {
            is_listed_download: is_public_download || (is_listed && completes),
            counts: self.counts_at(at),
            change: if unchanged.is_some() { None } else { Some(record) },
            stamp: Some(stamp),
            superseded_by: None,
            refused_by: None,
            stage,
            role,
            was_known: known.is_some(),
            at: Some(at),
            key,
        }
    }

    /// Returns a torrent's counts in this family, or zeros for an unknown one. Clients get [`Store::count_clients`].
    pub fn counts(&self, hash: u64, info_hash: &InfoHash) -> Counts {
        self.find(hash, info_hash).map(|at| self.counts_at(at)).unwrap_or_default()
    }

    /// Returns a swarm's records, including tombstones and expired records that have not been swept.
    pub fn records(&self, info_hash: &InfoHash) -> &[Record<F>] {
        let at = self.find(self.hash.info_hash(info_hash), info_hash);
        at.map(|at| self.swarms[at].peers.records()).unwrap_or_default()
    }

    /// Returns the number of swarms.
    pub fn len(&self) -> usize {
        self.swarms.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the swarm at a position below [`Store::len`]. Iterating downwards while the store changes visits every
    /// swarm that exists throughout, possibly twice.
    pub fn swarm(&self, at: usize) -> Option<(InfoHash, Counts, &[Record<F>])> {
        if at >= self.len() {
            return None;
        }
        let swarm = &self.swarms[at];
        Some((swarm.info_hash, swarm.counts(), swarm.peers.records()))
    }

    /// Returns up to `limit` info hashes of swarms from below the cursor `end`, and the next cursor. Start
    /// with `usize::MAX`, and stop at 0. Like [`Store::swarm`], this may repeat a torrent.
    pub fn list(&self, end: usize, limit: usize) -> (Vec<InfoHash>, usize) {
        let end = end.min(self.swarms.len());
        let start = end.saturating_sub(limit);
        ((start..end).map(|at| self.swarms[at].info_hash).collect(), start)
    }

    /// Removes all records, counts them as expired and releases their quota. Returns their number.
    pub fn clear(&mut self) -> usize {
        let Totals { leechers, partial_seeds, seeders, stopped, .. } = self.totals;
        let records = leechers + partial_seeds + seeders + stopped;
        for at in (0..self.swarms.len()).rev() {
            while !self.release_records(self.hash(&self.swarms[at].info_hash), at) {}
            self.remove(at);
        }
        self.sweep = SweepCursor::default();
        self.totals.expired += records as u64;
        records
    }

    /// Estimates heap usage, excluding allocator overhead.
    #[cfg(any(test, feature = "test-util"))]
    pub fn heap_bytes(&self) -> usize {
        let swarms: usize = self.swarms.iter().map(|swarm| swarm.peers.heap_bytes()).sum();
        let indexes: usize = self.indexes.iter().map(Index::heap_bytes).sum();
        swarms
            + indexes
            + size_of_val(&*self.indexes)
            + self.swarms.len() * (size_of::<Swarm<F>>() + size_of::<Second>())
    }

    fn partitions(&self) -> PartitionCount {
        PartitionCount::new(self.indexes.len() as u16)
    }

    /// Returns the position in `indexes` for a keyed hash.
    fn partition(&self, hash: u64) -> usize {
        self.partitions().partition(hash).index()
    }

    fn find(&self, hash: u64, info_hash: &InfoHash) -> Option<usize> {
        self.indexes[self.partition(hash)].find(hash, |at| self.swarms[at].info_hash == *info_hash)
    }

    fn counts_at(&self, at: usize) -> Counts {
        self.swarms[at].counts()
    }

    fn update_completed(&mut self, hash: u64, at: usize, update: impl FnOnce(u32) -> u32) {
        let old = self.swarms[at].completed;
        self.swarms[at].completed = update(old);
        self.note_completed(hash, self.swarms[at].info_hash, old, self.swarms[at].completed);
    }

    fn note_completed(&mut self, hash: u64, info_hash: InfoHash, old: u32, new: u32) {
        if old == new {
            return;
        }
        self.earlier_counts.entry(info_hash).or_insert(old);
        let partition = self.partition(hash);
        if let Some(digest) = self.digests.get_mut(partition) {
            digest.update_completed::<F>(hash, old, new);
        }
    }

    /// Stores a record in the swarm at `at`, or in a new swarm, replacing `known`. Returns the swarm's position.
    fn put(
        &mut self,
        hash: u64,
        info_hash: InfoHash,
        at: Option<usize>,
        known: Option<Record<F>>,
        record: Record<F>,
    ) -> usize {
        let record = self.filtering.apply(&info_hash, known, record);
        let partition = self.partition(hash);
        if let Some(digest) = self.digests.get_mut(partition)
            && known.is_none_or(|known| known.stamp != record.stamp)
        {
            digest.insert(hash, &record);
            if let Some(known) = &known {
                digest.remove(hash, known);
            }
        }
        let quota = &*self.quota;
        match known {
            Some(known) => *self.totals.role(known.role()) -= 1,
            None => quota.add::<F>(&record.key),
        }
        *self.totals.role(record.role()) += 1;
        if let Some(at) = at {
            self.swarms[at].peers.put(record, &self.hash);
            return at;
        }
        quota.swarms.fetch_add(1, Relaxed);
        let at = self.swarms.len();
        self.swarms.push(Swarm { info_hash, completed: 0, peers: Peers::one(record) });
        self.oldest.push(record.seen);
        let swarms = &self.swarms;
        let hash_key = &self.hash;
        self.indexes[partition].insert(hash, at, |at| hash_key.info_hash(&swarms[at].info_hash));
        at
    }

    /// Removes an empty swarm.
    fn remove(&mut self, at: usize) {
        let hash_key = self.hash;
        let hash = hash_key.info_hash(&self.swarms[at].info_hash);
        let partition = self.partition(hash);
        self.update_completed(hash, at, |_| 0);
        let swarms = &self.swarms;
        self.indexes[partition].remove(hash, at, |at| hash_key.info_hash(&swarms[at].info_hash));
        let last = self.swarms.len() - 1;
        if at != last {
            let moved = hash_key.info_hash(&self.swarms[last].info_hash);
            let partition = self.partition(moved);
            self.indexes[partition].relocate(moved, last, at);
        }
        self.swarms.swap_remove(at);
        self.oldest.swap_remove(at);
        self.quota.swarms.fetch_sub(1, Relaxed);
    }
}

impl<F: AddressFamily> Drop for Store<F> {
    /// Releases the quota, which would otherwise leak when an owner fails.
    fn drop(&mut self) {
        for swarm in self.swarms.iter() {
            self.quota.remove(swarm.peers.records());
        }
        self.quota.swarms.fetch_sub(self.swarms.len(), Relaxed);
    }
}
