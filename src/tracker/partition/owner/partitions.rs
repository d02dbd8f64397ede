//! The partitions that one owner holds, in one store for each [`Layout`].

use std::sync::Arc;

use tidings_common::clock::{Now, Uptime};
use tidings_common::faults;
use tidings_protocol::{Counts, InfoHash};
use tidings_swarm::{
    AddressFamily, Busiest, ClockAhead, Hlc, HlcTime, KeyedHash, Layout, PartitionCount, Quota, Record, Reply,
    Requester, Sampler, Second, Store, SwarmKey, Totals, UserV4, UserV6, V4, V6,
};
use tokio::sync::watch;

use super::message::AnnounceRequest;
use crate::access::Emergency;
use crate::partition::replication::{Changes, RecordChange};
use crate::partition::snapshot::ChangeLog;
use crate::partition::unconfirmed::Unconfirmed;
use crate::tables::downloads::Counter;

/// The stores and pending deltas of one owner.
pub struct Partitions {
    /// IPv4 peers.
    pub v4: Store<V4>,
    /// IPv6 peers.
    pub v6: Store<V6>,
    /// The IPv4 peers of users. In private mode, only the health check swarms are in the other stores.
    pub user_v4: Store<UserV4>,
    /// The IPv6 peers of users.
    pub user_v6: Store<UserV6>,
    /// Changes to be replicated at the next flush.
    pub changes: Changes,
    /// Changes to be appended to the snapshot.
    pub(crate) log: ChangeLog,
    /// Told of every write. Only a node of a cluster has it.
    pub(crate) unconfirmed: Option<Arc<Unconfirmed>>,
    /// Counts the downloads of listed torrents, and tells when these may have changed.
    pub(super) downloads: Option<(Arc<Counter>, watch::Receiver<()>)>,
    /// Top swarms by announce rate.
    pub busiest: Busiest<InfoHash>,
    /// Chooses the announces that `busiest` counts.
    pub(super) sampler: Sampler,
    /// Stamps records.
    pub(super) hlc: Hlc,
}

impl Partitions {
    /// Creates empty stores. `peer_ttl` is in seconds.
    pub fn new(hash: KeyedHash, partitions: PartitionCount, peer_ttl: u16, quota: &Arc<Quota>) -> Self {
        Self {
            v4: Store::new(hash, partitions, peer_ttl, quota.clone()),
            v6: Store::new(hash, partitions, peer_ttl, quota.clone()),
            user_v4: Store::new(hash, partitions, peer_ttl, quota.clone()),
            user_v6: Store::new(hash, partitions, peer_ttl, quota.clone()),
            changes: Changes::default(),
            log: ChangeLog::default(),
            unconfirmed: None,
            downloads: None,
            busiest: Busiest::default(),
            sampler: Sampler::default(),
            hlc: Hlc::default(),
        }
    }

    /// Sets the peer TTL and the intervals that are in effect at `uptime`.
    pub(crate) fn follow(&mut self, emergency: &Emergency, uptime: Uptime) {
        map_stores!(self, |store| store.set_ttl(emergency.peer_ttl(uptime)));
        map_stores!(self, |store| store.set_intervals(emergency.peer_intervals(uptime)));
    }

    /// Has the stores leave the counts of listed torrents to `counter`.
    pub(super) fn count_with(&mut self, counter: Arc<Counter>) {
        let changes = counter.access.changes();
        map_stores!(self, |store| store.set_listing(counter.clone()));
        self.downloads = Some((counter, changes));
    }

    /// Has the stores check their swarms again if the lists have changed.
    pub(super) fn follow_listing(&mut self) {
        if let Some((counter, _)) = self.downloads.take_if(|(_, changes)| changes.has_changed().unwrap_or(false)) {
            self.count_with(counter);
        }
    }

    /// Adds the downloads of a listed torrent to the counts of its swarms.
    #[inline]
    pub(super) fn with_downloads(&self, info_hash: &InfoHash, counts: Counts) -> Counts {
        let listed = self.downloads.as_ref().and_then(|(downloads, _)| downloads.get(info_hash));
        Counts { completed: counts.completed.max(listed.unwrap_or(0)), ..counts }
    }

    /// Loads the swarms and peers of a whole batch into the CPU cache, so that the cache misses overlap.
    pub(super) fn prefetch_announces(&self, requests: &[AnnounceRequest]) {
        if requests.len() == 1 {
            return;
        }
        // A reply also counts the swarm of the other family, so each store prepares for all announces.
        map_stores!(self, |store| prefetch_announces(store, requests));
    }

    /// Likewise for the swarms of a scrape.
    pub(super) fn prefetch_scrape(&self, keys: &[SwarmKey]) {
        if keys.len() == 1 {
            return;
        }
        map_stores!(self, |store| store.prefetch(keys.iter().map(|key| (key.hash, None))));
    }

    /// Fills an empty `reply` for `requester`, from one address family or from `both_families`.
    #[inline]
    pub(super) fn reply(
        &mut self,
        key: &SwarmKey,
        requester: &Requester,
        both_families: bool,
        now: Second,
        reply: &mut Reply,
    ) {
        let Self { v4, v6, user_v4, user_v6, .. } = self;
        match Layout::new(requester.peer.family(), requester.client.is_some()) {
            Layout::V4 => v4.reply(both_families.then_some(v6), key, requester, now, reply),
            Layout::V6 => v6.reply(both_families.then_some(v4), key, requester, now, reply),
            Layout::UserV4 => user_v4.reply(both_families.then_some(user_v6), key, requester, now, reply),
            Layout::UserV6 => user_v6.reply(both_families.then_some(user_v4), key, requester, now, reply),
        }
    }

    /// Queues a record that an announce has written for the snapshot and the replicas. `completed` is the count of its own
    /// family.
    #[inline]
    pub(super) fn publish<F: StoredFamily>(&mut self, swarm: SwarmKey, record: Record<F>, completed: u32, now: Now) {
        let SwarmKey { hash, info_hash } = swarm;
        self.log.push(&info_hash, completed, &[record], now);
        // Only a node of a cluster has replicas, and tracks what they have yet to confirm.
        if let Some(unconfirmed) = &self.unconfirmed {
            unconfirmed.add(hash, record.stamp);
            F::changes(&mut self.changes).push(RecordChange { hash, info_hash, record, relayed: false });
        }
    }

    /// Queues a record for this region's replicas and, unless it was `relayed` from another region, for the other
    /// regions.
    pub(crate) fn queue_change(&mut self, hash: u64, info_hash: InfoHash, record: AnyRecord, relayed: bool) {
        match record {
            AnyRecord::V4(record) => self.changes.v4.push(RecordChange { hash, info_hash, record, relayed }),
            AnyRecord::V6(record) => self.changes.v6.push(RecordChange { hash, info_hash, record, relayed }),
            AnyRecord::UserV4(record) => self.changes.user_v4.push(RecordChange { hash, info_hash, record, relayed }),
            AnyRecord::UserV6(record) => self.changes.user_v6.push(RecordChange { hash, info_hash, record, relayed }),
        }
    }

    /// Removes all records and pending deltas, and returns the number of records removed.
    pub fn clear(&mut self) -> usize {
        self.changes = Changes::default();
        map_stores!(self, |store| store.clear()).iter().sum()
    }

    /// Returns the totals of IPv4 and of IPv6.
    pub fn totals(&self) -> [Totals; 2] {
        let [mut v4, mut v6, user_v4, user_v6] = map_stores!(self, |store| store.totals());
        v4 += user_v4;
        v6 += user_v6;
        [v4, v6]
    }

    /// Returns the number of records, including tombstones.
    pub(crate) fn records(&self) -> usize {
        self.totals().map(Totals::records).iter().sum()
    }

    /// Advances the hybrid logical clock past a replicated or restored stamp.
    ///
    /// # Errors
    /// [`ClockAhead`] if `seen` is ahead of the wall clock by more than the maximum skew.
    pub fn observe(&mut self, seen: HlcTime, now: Now) -> Result<(), ClockAhead> {
        self.hlc.observe(seen, now.wall_millis)
    }

    /// Returns a time later than every stamp this owner has issued or observed.
    pub fn tick(&mut self, now: Now) -> HlcTime {
        self.hlc.tick(now.wall_millis)
    }

    /// Returns the time that an announce carries, or else a new one. A time too far ahead is replaced, because its
    /// record would override the peer's later announces.
    #[inline]
    pub(super) fn time_of(&mut self, request: &AnnounceRequest, now: Now) -> HlcTime {
        match request.time {
            Some(time) if self.observe(time, now).is_ok() && !faults::RESTAMP_DUPLICATES.is_on() => time,
            _ => self.tick(now),
        }
    }

    /// Counts the clients of a torrent. Every announce, scrape and report gets its counts here, whichever address family
    /// or protocol asks.
    pub fn counts(&self, key: &SwarmKey) -> Counts {
        self.with_downloads(&key.info_hash, self.swarm_counts(key))
    }

    /// Like [`Self::counts`], without the downloads of a listed torrent.
    pub(super) fn swarm_counts(&self, key: &SwarmKey) -> Counts {
        let mut counts = self.v4.count_clients(&self.v6, key);
        counts.add(&self.user_v4.count_clients(&self.user_v6, key));
        counts
    }

    /// Whether the torrent has a swarm in the other address family than `layout`.
    #[inline]
    pub(super) fn has_other_family(&self, layout: Layout, key: &SwarmKey) -> bool {
        with_layout!(layout.other_family(), F => F::store(self).contains(key))
    }
}

fn prefetch_announces<F: StoredFamily>(store: &Store<F>, requests: &[AnnounceRequest]) {
    store.prefetch(requests.iter().map(|request| (request.hash, request.peer_key::<F>())));
}

/// Returns the time by which the stores measure the age of a record.
#[inline]
pub(crate) fn second(now: Now) -> Second {
    Second::new(now.uptime.as_secs())
}

/// Evaluates an expression with `$family` as the [`StoredFamily`] of a run-time `Layout`.
macro_rules! with_layout {
    ($layout:expr, $family:ident => $body:expr) => {
        with_layout!(@each [V4 V6 UserV4 UserV6] $layout, $family => $body)
    };
    (@each [$($name:ident)*] $layout:expr, $family:ident => $body:expr) => {
        match $layout {
            $(tidings_swarm::Layout::$name => {
                type $family = tidings_swarm::$name;
                $body
            })*
        }
    };
}

/// Evaluates an expression for each store of a reference to [`Partitions`]. Yields an array in the order of `Layout::ALL`.
macro_rules! map_stores {
    ($partitions:expr, |$store:ident| $body:expr) => {
        map_stores!(@each [v4 v6 user_v4 user_v6] $partitions, $store, $body)
    };
    (@each [$($field:ident)*] $partitions:expr, $store:ident, $body:expr) => {{
        let $crate::partition::Partitions { $($field,)* .. } = $partitions;
        [$({
            let $store = $field;
            $body
        }),*]
    }};
}

pub(crate) use {map_stores, with_layout};

/// A record of any layout.
#[derive(Clone, Copy, Debug)]
pub enum AnyRecord {
    V4(Record<V4>),
    V6(Record<V6>),
    UserV4(Record<UserV4>),
    UserV6(Record<UserV6>),
}

/// Maps an address family to its store in [`Partitions`], and to its pending changes.
pub trait StoredFamily: AddressFamily {
    fn store(partitions: &Partitions) -> &Store<Self>;
    fn store_mut(partitions: &mut Partitions) -> &mut Store<Self>;
    fn changes(changes: &mut Changes) -> &mut Vec<RecordChange<Self>>;
    fn any(record: Record<Self>) -> AnyRecord;
}

macro_rules! stored_families {
    ($($family:ident => $field:ident),*) => {$(
        impl StoredFamily for $family {
            fn store(partitions: &Partitions) -> &Store<Self> {
                &partitions.$field
            }

            fn store_mut(partitions: &mut Partitions) -> &mut Store<Self> {
                &mut partitions.$field
            }

            fn changes(changes: &mut Changes) -> &mut Vec<RecordChange<Self>> {
                &mut changes.$field
            }

            fn any(record: Record<Self>) -> AnyRecord {
                AnyRecord::$family(record)
            }
        }
    )*};
}

stored_families!(V4 => v4, V6 => v6, UserV4 => user_v4, UserV6 => user_v6);
