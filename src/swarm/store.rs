//! The swarms of one address family that one owner holds.

mod partitions;
mod replicated;

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::PartitionCount;
use super::hash::KeyedHash;
use super::index::{Index, MAX_POSITIONS};
use super::peers::Peers;
use super::quota::{Quota, Totals};
use super::record::{AddressFamily, Record, Second};
use super::selection::PeerSelection;
use super::slab::Slab;
use super::stamp::{HlcTime, Role, Stamp};
use tidings_protocol::{Announce, Counts, Event, InfoHash};

pub use replicated::Merged;

/// One swarm: 64 bytes for IPv4 as long as it has no more than two peers.
#[derive(Debug)]
struct Swarm<F: AddressFamily> {
    info_hash: InfoHash,
    completed: u32,
    peers: Peers<F>,
}

/// A swarm after an announce; the token for [`Store::select`], valid until the store changes.
#[derive(Debug)]
pub struct Outcome<F: AddressFamily> {
    /// The swarm's counts, this announce included.
    pub counts: Counts,
    /// The record as it is now, if it has to be replicated: always, except for a renewal that changes nothing and is
    /// not due ([`Record::renewal_due`]). Also `None` if the announce was not stored.
    pub change: Option<Record<F>>,
    role: Role,
    at: Option<usize>,
    key: F::Key,
}

/// How far a pass over the store has got. Passes go downwards, because a removal moves the last swarm into the gap:
/// what moves was already visited.
#[derive(Debug, Default)]
struct Cursor {
    swarms_left: usize,
    records_left: usize,
}

/// The swarms of one family in the partitions that one owner holds. Swarms lie densely in one slab; each partition has
/// an index into it, so that a partition can be walked or dropped by itself.
#[derive(Debug)]
pub struct Store<F: AddressFamily> {
    hash: KeyedHash,
    ttl: u16,
    quota: Arc<Quota>,
    swarms: Slab<Swarm<F>>,
    /// One for each partition of the node; those held by other owners stay empty.
    indexes: Box<[Index]>,
    totals: Totals,
    sweep: Cursor,
    keeps_all_stops: bool,
    keeps_in_region: bool,
}

impl<F: AddressFamily> Store<F> {
    /// An empty store. `partitions` is a power of two, the same on every node; `ttl` is the lifetime of a peer in
    /// seconds, at most [`Second::MAX_AGE`] less a minute for the sweep.
    pub fn new(hash: KeyedHash, partitions: PartitionCount, ttl: u16, quota: Arc<Quota>) -> Self {
        debug_assert!(ttl <= Second::MAX_AGE - 60);
        let indexes = vec![Index::default(); usize::from(partitions.get())].into_boxed_slice();
        let (swarms, totals, sweep) = (Slab::default(), Totals::default(), Cursor::default());
        Self { hash, ttl, quota, swarms, indexes, totals, sweep, keeps_all_stops: false, keeps_in_region: false }
    }

    /// From now on also keeps tombstones of peers that it does not know: another node may know them, and its older
    /// records must not bring them back to life here.
    pub fn keep_all_stops(&mut self) {
        self.keeps_all_stops = true;
    }

    /// From now on, what clients announce here stays in this node's region.
    pub fn keep_in_region(&mut self) {
        self.keeps_in_region = true;
    }

    /// What it shares with the other stores of the node.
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

    pub fn totals(&self) -> Totals {
        Totals { swarms: self.swarms.len(), ..self.totals }
    }

    /// Brings the swarm of an announce into the cache. If this is called for a whole batch before anything else, the
    /// cache misses of its requests overlap.
    pub fn touch_swarm(&self, hash: u64, info_hash: &InfoHash) {
        black_box(self.find(hash, info_hash).map(|at| self.swarms[at].peers.is_small()));
    }

    /// Brings into the cache what [`Store::announce`] and [`Store::select`] will read of the swarm's peers. To be called
    /// for a whole batch after [`Store::touch_swarm`], with the random number that the selection will get.
    pub fn touch_peers(&self, hash: u64, info_hash: &InfoHash, key: F::Key, random: u64) {
        if let Some(at) = self.find(hash, info_hash) {
            self.swarms[at].peers.touch(key, &self.hash, random);
        }
    }

    /// Applies an announce of this family. `hash` is the keyed hash of its info hash, `time` a fresh clock reading.
    pub fn announce(&mut self, hash: u64, announce: &Announce, key: F::Key, now: Second, time: HlcTime) -> Outcome<F> {
        let role = match announce.event {
            Event::Stopped => Role::Stopped,
            _ if announce.seeder => Role::Seeder,
            Event::Paused => Role::PartialSeed,
            _ => Role::Leecher,
        };
        let at = self.find(hash, &announce.info_hash);
        if let Some(at) = at {
            self.refresh(at, now);
        }
        let known = at.and_then(|at| self.swarms[at].peers.get(key, &self.hash));
        let alive = known.filter(|record| !record.expired(now, self.ttl) && record.role() != Role::Stopped);
        let vain = role == Role::Stopped && alive.is_none() && !self.keeps_all_stops;
        if vain || known.is_none() && !(self.admits(at) && self.admits_host(at, key)) {
            let counts = at.map(|at| self.counts_at(at)).unwrap_or_default();
            return Outcome { counts, change: None, role, at, key };
        }
        let before = if role == Role::Stopped { known.filter(|record| !record.expired(now, self.ttl)) } else { alive };
        let counted = before.is_some_and(|old| old.stamp.counted());
        let completes = role == Role::Seeder && !counted && alive.is_some_and(|old| old.role() != Role::Seeder);
        // A partial seed says so with every announce (BEP 21), so that is a renewal too.
        let renews = matches!(announce.event, Event::None | Event::Paused);
        let quiet = alive.filter(|old| renews && old.role() == role && !old.renewal_due(now, time, self.ttl));
        let stamp = quiet.map_or_else(
            || Stamp::new(time, role, counted || completes).staying(self.keeps_in_region),
            |old| old.stamp,
        );
        let record = Record { stamp, seen: now, key };
        let at = self.put(hash, announce.info_hash, at, known, record);
        self.swarms[at].completed = self.swarms[at].completed.saturating_add(completes.into());
        Outcome { counts: self.counts_at(at), change: quiet.is_none().then_some(record), role, at: Some(at), key }
    }

    /// Appends up to `want` peers in compact form for the peer whose announce had this outcome; none if it has stopped.
    /// If so many have expired that living ones may be missed, some of the expired ones are removed.
    pub fn select(&mut self, outcome: &Outcome<F>, want: usize, now: Second, random: u64, out: &mut Vec<u8>) {
        if let Some(at) = outcome.at
            && outcome.role != Role::Stopped
        {
            let &Outcome { key: asker, role, .. } = outcome;
            let selection = PeerSelection { asker, role, want, now, ttl: self.ttl, random };
            if self.swarms[at].peers.select(&selection, out) {
                self.expire_where_selected(at, random, now);
            }
        }
    }

    /// A swarm's counts; zeros when there is none.
    pub fn counts(&self, hash: u64, info_hash: &InfoHash) -> Counts {
        self.find(hash, info_hash).map(|at| self.counts_at(at)).unwrap_or_default()
    }

    pub fn records(&self, info_hash: &InfoHash) -> &[Record<F>] {
        let at = self.find(self.hash.info_hash(info_hash), info_hash);
        at.map(|at| self.swarms[at].peers.records()).unwrap_or_default()
    }

    /// How many swarms there are; [`Store::swarm`] takes positions from 0 to this, less one.
    pub fn len(&self) -> usize {
        self.swarms.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The swarm at a position. If the store changes between the steps of a walk downwards, the walk still sees every
    /// swarm that was there throughout, some of them twice.
    pub fn swarm(&self, at: usize) -> Option<(InfoHash, Counts, &[Record<F>])> {
        (at < self.len()).then(|| (self.swarms[at].info_hash, self.counts_at(at), self.swarms[at].peers.records()))
    }

    /// Continues the pass that removes expired records and empty swarms, by about `budget` records. Returns true when
    /// the pass is complete.
    pub fn sweep(&mut self, budget: usize, now: Second) -> bool {
        let mut budget = budget;
        if self.sweep.swarms_left == 0 {
            self.sweep = Cursor { swarms_left: self.swarms.len(), records_left: usize::MAX };
        }
        self.sweep.swarms_left = self.sweep.swarms_left.min(self.swarms.len());
        while budget > 0 && self.sweep.swarms_left > 0 {
            let at = self.sweep.swarms_left - 1;
            let from = self.sweep.records_left.min(self.swarms[at].peers.records().len());
            let next = self.expire(at, from, budget, now);
            if next > 0 {
                self.sweep.records_left = next;
                break;
            }
            budget = budget.saturating_sub(from.max(1));
            self.sweep = Cursor { swarms_left: at, records_left: usize::MAX };
            if self.swarms[at].peers.records().is_empty() {
                self.remove(at);
            }
        }
        self.sweep.swarms_left == 0
    }

    /// Forgets everything, releases its share of the quota, and returns how many records there were. They count as expired.
    pub fn clear(&mut self) -> usize {
        let Totals { leechers, partial_seeds, seeders, stopped, refused, refused_hosts, expired, .. } = self.totals;
        let records = leechers + partial_seeds + seeders + stopped;
        // What is taken out gives back its share of the quota when it is dropped. All settings stay.
        let mut old = Self::new(self.hash, self.partitions(), self.ttl, self.quota.clone());
        std::mem::swap(&mut self.swarms, &mut old.swarms);
        std::mem::swap(&mut self.indexes, &mut old.indexes);
        self.sweep = Cursor::default();
        let expired = expired + records as u64;
        self.totals = Totals { refused, refused_hosts, expired, ..Totals::default() };
        records
    }

    /// Bytes on the heap, as far as the store knows them.
    pub fn heap_bytes(&self) -> usize {
        let swarms: usize = self.swarms.iter().map(|swarm| swarm.peers.heap_bytes()).sum();
        let indexes: usize = self.indexes.iter().map(Index::heap_bytes).sum();
        swarms + indexes + size_of_val(&*self.indexes) + self.swarms.len() * size_of::<Swarm<F>>()
    }

    fn partitions(&self) -> PartitionCount {
        PartitionCount::new(self.indexes.len() as u16)
    }

    /// The position of a swarm's index.
    fn partition(&self, hash: u64) -> usize {
        self.partitions().partition(hash).index()
    }

    fn find(&self, hash: u64, info_hash: &InfoHash) -> Option<usize> {
        self.indexes[self.partition(hash)].find(hash, |at| self.swarms[at].info_hash == *info_hash)
    }

    fn counts_at(&self, at: usize) -> Counts {
        Counts { completed: self.swarms[at].completed, ..self.swarms[at].peers.counts() }
    }

    /// Small swarms lose their expired peers at once; large ones wait for the sweep.
    fn refresh(&mut self, at: usize, now: Second) {
        if self.swarms[at].peers.is_small() {
            self.expire(at, usize::MAX, usize::MAX, now);
        }
    }

    fn expire(&mut self, at: usize, from: usize, budget: usize, now: Second) -> usize {
        let (totals, quota, hash) = (&mut self.totals, &self.quota, &self.hash);
        self.swarms[at].peers.expire(from, budget, now, self.ttl, hash, |record| totals.expire(record, quota))
    }

    #[cold]
    fn expire_where_selected(&mut self, at: usize, random: u64, now: Second) {
        let (totals, quota, hash) = (&mut self.totals, &self.quota, &self.hash);
        let gone = |record: &Record<F>| totals.expire(record, quota);
        self.swarms[at].peers.expire_where_selected(random, now, self.ttl, hash, gone);
    }

    /// Whether the caps allow a new peer in the swarm at `at`, or in a new swarm.
    fn admits(&mut self, at: Option<usize>) -> bool {
        let quota = &*self.quota;
        let room = match at {
            Some(at) => self.swarms[at].peers.records().len() < quota.max_per_swarm,
            None => quota.swarms.load(Relaxed) < quota.max_swarms && self.swarms.len() < MAX_POSITIONS - 1,
        };
        let admitted = room && quota.records.load(Relaxed) < quota.max_records;
        self.totals.refused += u64::from(!admitted);
        admitted
    }

    /// Whether the caps allow one more peer of the same host. Not checked for records of other nodes, which have
    /// checked them already: a refusal here would make the copies differ. The cap per swarm does not apply to the
    /// tracker's own machine: only load tests have so many peers there, and behind a proxy that the settings do not
    /// name, all clients have its address.
    fn admits_host(&mut self, at: Option<usize>, key: F::Key) -> bool {
        let Some(hosts) = &self.quota.hosts else { return true };
        let peers = at.map(|at| &self.swarms[at].peers).filter(|peers| peers.records().len() >= hosts.max_in_swarm);
        let has_room = |peers: &Peers<F>| F::is_loopback(&key) || peers.of_host(F::host(&key)) < hosts.max_in_swarm;
        let admitted = peers.is_none_or(has_room) && hosts.count::<F>(&key) < hosts.max_in_node;
        self.totals.refused_hosts += u64::from(!admitted);
        admitted
    }

    /// Puts a record into the swarm at `at`, or into a new one; `known` is the record that it replaces. Returns where
    /// the swarm is.
    fn put(
        &mut self,
        hash: u64,
        info_hash: InfoHash,
        at: Option<usize>,
        known: Option<Record<F>>,
        record: Record<F>,
    ) -> usize {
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
        let partition = self.partition(hash);
        let (swarms, hash_key) = (&self.swarms, &self.hash);
        self.indexes[partition].insert(hash, at, |at| hash_key.info_hash(&swarms[at].info_hash));
        at
    }

    /// Removes an empty swarm.
    fn remove(&mut self, at: usize) {
        let hash_key = self.hash;
        let hash = hash_key.info_hash(&self.swarms[at].info_hash);
        let partition = self.partition(hash);
        let swarms = &self.swarms;
        self.indexes[partition].remove(hash, at, |at| hash_key.info_hash(&swarms[at].info_hash));
        let last = self.swarms.len() - 1;
        if at != last {
            let moved = hash_key.info_hash(&self.swarms[last].info_hash);
            let partition = self.partition(moved);
            self.indexes[partition].relocate(moved, last, at);
        }
        self.swarms.swap_remove(at);
        self.quota.swarms.fetch_sub(1, Relaxed);
    }
}

impl<F: AddressFamily> Drop for Store<F> {
    /// Gives back its share of the quota, as the store of a failed owner must not count for ever.
    fn drop(&mut self) {
        self.swarms.iter().for_each(|swarm| self.quota.remove(swarm.peers.records()));
        self.quota.swarms.fetch_sub(self.swarms.len(), Relaxed);
    }
}
