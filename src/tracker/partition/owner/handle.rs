//! Owner handles with load shedding, and the registry that maps partitions to owners.
//!
//! ractor's mailbox is unbounded, so the requests in flight are counted, and those above `limits.max_in_flight` are
//! shed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use ractor::{ActorRef, MessagingErr};
use tidings_common::clock::{Now, Uptime};
use tidings_protocol::InfoHash;
use tidings_swarm::{KeyedHash, Partition, PartitionCount, SwarmKey, Totals};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::actor::OwnerState;
use super::message::OwnerMessage;
use super::partitions::Partitions;
use super::query::Query;
use crate::partition::merge::MergeTotals;
use crate::partition::snapshot;
use crate::partition::unconfirmed::Unconfirmed;
use crate::tables::downloads::Counter;

/// Timeout for [`Owners::ask`].
const VISIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum wait behind other visits. Hundreds of pulls may share an owner after a network partition.
const VISIT_QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// Visits to an owner with at most this many records are short, so they skip the thread switches of taking turns.
const MAX_UNQUEUED_RECORDS: usize = 50_000;

/// Owner state that can be read without sending a message.
#[derive(Default)]
pub struct OwnerStatus {
    /// Requests queued or being processed.
    pub in_flight: AtomicUsize,
    /// The index of the thread that runs the owner, and ticks it.
    pub thread: AtomicUsize,
    /// A tick is queued in the mailbox.
    pub(super) tick_pending: AtomicBool,
    /// The owner has changes for its snapshot.
    pub(crate) needs_flush: AtomicBool,
    /// The snapshot thread, if it sleeps until there are such changes.
    pub(crate) idle_writer: Mutex<Option<Arc<snapshot::Control>>>,
    /// IPv4 and IPv6 totals as of the owner's last message.
    pub totals: Mutex<[Totals; 2]>,
    /// Torrents with peers in either address family; an estimate if there are thousands.
    pub torrents: AtomicUsize,
    /// The latest one that a leecher has gone without.
    pub hidden_seeder: Mutex<Option<HiddenSeeder>>,
    /// The sum of the completed counts in each partition, as of the owner's last tick.
    pub(crate) downloads: Mutex<BTreeMap<Partition, i64>>,
    /// The listed torrents for which a seeder has started, finished or stopped since this was last emptied.
    pub seeded: Mutex<foldhash::HashSet<InfoHash>>,
    /// Held during [`Owners::visit`], so that an announce waits behind at most one step of background work per owner.
    visiting: tokio::sync::Mutex<()>,
}

/// A live seeder with a private address, which a leecher without any other seeder could not be given.
#[derive(Clone, Copy, Debug)]
pub struct HiddenSeeder {
    pub info_hash: InfoHash,
    pub ip: IpAddr,
    /// When that leecher announced.
    pub at: Uptime,
}

impl OwnerStatus {
    #[inline]
    pub(crate) fn set_needs_flush(&self, needs_flush: bool) {
        if self.needs_flush.swap(needs_flush, Relaxed) != needs_flush
            && needs_flush
            && let Some(writer) = self.idle_writer.lock().take()
        {
            writer.wake();
        }
    }

    fn records(&self) -> usize {
        self.totals.lock().map(Totals::records).iter().sum()
    }
}

/// Bounded sender to one owner. ractor mailboxes are unbounded, so the handle enforces an in-flight limit.
#[derive(Clone)]
pub struct OwnerHandle {
    /// Locked while sending, so that no message reaches an actor after it has been told to migrate.
    actor: Arc<RwLock<ActorRef<OwnerMessage>>>,
    status: Arc<OwnerStatus>,
    limit: usize,
}

/// The owner is at its limit, or has just failed and has not been replaced yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("owner actor is overloaded")]
pub struct Overloaded;

impl OwnerHandle {
    /// Creates a handle that allows `limit` requests in flight.
    pub fn new(actor: ActorRef<OwnerMessage>, status: Arc<OwnerStatus>, limit: usize) -> Self {
        Self { actor: Arc::new(RwLock::new(actor)), status, limit }
    }

    /// Sends a message.
    ///
    /// # Errors
    /// If the limit is reached or the actor has stopped. The message is shed and its waiters notified.
    pub fn send(&self, message: OwnerMessage) -> Result<(), Overloaded> {
        let weight = message.weight();
        // One atomic step, so that a message that is being shed takes no room from one that fits.
        let reserve = |in_flight: usize| {
            let total = in_flight + weight;
            if total <= self.limit { Some(total) } else { None }
        };
        if self.status.in_flight.fetch_update(Relaxed, Relaxed, reserve).is_err() {
            message.shed();
            return Err(Overloaded);
        }
        self.cast(message)
    }

    /// Sends a message, ignoring the limit. For internal requests, which are sequential and must progress under load.
    ///
    /// # Errors
    /// [`Overloaded`] if the actor has stopped. The message is dropped.
    pub(crate) fn send_beyond_limit(&self, message: OwnerMessage) -> Result<(), Overloaded> {
        self.status.in_flight.fetch_add(message.weight(), Relaxed);
        self.cast(message)
    }

    /// Sends a tick unless one is pending. Ignores the limit, because peers must expire under any load.
    pub fn tick(&self) {
        if !self.status.tick_pending.swap(true, Relaxed) {
            // A stopped actor needs no ticks.
            let _ = self.send_beyond_limit(OwnerMessage::Tick);
        }
    }

    fn cast(&self, message: OwnerMessage) -> Result<(), Overloaded> {
        let result = self.actor.read().cast(message);
        let Err(error) = result else { return Ok(()) };
        if let MessagingErr::SendErr(message) = error {
            message.shed();
        }
        Err(Overloaded)
    }

    /// Returns how much of its limit the owner has in flight, from 0 to 1 or a little more.
    pub fn fill(&self) -> f32 {
        self.status.in_flight.load(Relaxed) as f32 / self.limit as f32
    }

    pub fn status(&self) -> &OwnerStatus {
        &self.status
    }

    /// Whether both handles reach the same state, that is, the owner was not restarted in between.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.status, &other.status)
    }

    /// Sends all later messages to `successor`. The present actor handles those that it has, and then sends its `state`.
    pub(super) fn redirect(&self, successor: ActorRef<OwnerMessage>, state: oneshot::Sender<Box<OwnerState>>) {
        let predecessor = std::mem::replace(&mut *self.actor.write(), successor);
        // If it has failed, so does the successor for want of the state, and the supervisor restarts the owner.
        let _ = predecessor.cast(OwnerMessage::Migrate(state));
    }
}

/// Index of an owner within its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerIndex(pub usize);

/// Registry of this node's owners. Partition `p` belongs to owner `p % count`.
pub struct Owners {
    handles: ArcSwap<Vec<OwnerHandle>>,
    hash: KeyedHash,
    partitions: PartitionCount,
    /// Restarts of failed owners and UDP frontends since node startup.
    pub restarts: AtomicU64,
    /// The number of threads over which the owners are spread.
    pub threads: AtomicUsize,
    /// Requests shed since node startup.
    pub shed: AtomicU64,
    /// Records received from other nodes since node startup.
    pub merged: Arc<MergeTotals>,
    pub(crate) unconfirmed: Arc<Unconfirmed>,
    /// Counts the downloads of listed torrents. It must be set before the owners start.
    pub downloads: OnceLock<Arc<Counter>>,
}

impl Owners {
    /// Creates an empty registry.
    pub fn new(hash: KeyedHash, partitions: PartitionCount) -> Self {
        Self {
            handles: ArcSwap::default(),
            hash,
            partitions,
            restarts: AtomicU64::new(0),
            threads: AtomicUsize::new(0),
            shed: AtomicU64::new(0),
            merged: Arc::default(),
            downloads: OnceLock::new(),
            unconfirmed: Arc::new(Unconfirmed::new(partitions)),
        }
    }

    /// Returns the current owners. Load once per batch.
    pub fn load(&self) -> arc_swap::Guard<Arc<Vec<OwnerHandle>>> {
        self.handles.load()
    }

    /// Replaces the owner at `at`, or appends it if `at` is the next free index.
    pub fn set(&self, at: OwnerIndex, handle: &OwnerHandle) {
        self.handles.rcu(|handles| {
            let mut handles = Vec::clone(handles);
            match handles.get_mut(at.0) {
                Some(old) => *old = handle.clone(),
                None => handles.push(handle.clone()),
            }
            handles
        });
    }

    /// The keyed hash of an info hash.
    pub fn hash(&self, info_hash: &InfoHash) -> u64 {
        self.hash.info_hash(info_hash)
    }

    /// The keyed hasher for info hashes and peers.
    pub fn hasher(&self) -> KeyedHash {
        self.hash
    }

    /// The number of partitions of the cluster.
    pub fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// The store key of an info hash.
    pub fn key(&self, info_hash: InfoHash) -> SwarmKey {
        self.hash.swarm_key(info_hash)
    }

    /// The partition of a swarm with this keyed hash.
    pub fn partition(&self, hash: u64) -> Partition {
        self.partitions.partition(hash)
    }

    /// Runs a closure on a partition's owner, as [`Self::ask`] does a query.
    #[cfg(not(any(test, feature = "test-util")))]
    pub(in crate::partition) async fn visit<T: Send + 'static>(
        &self,
        partition: Partition,
        visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
    ) -> Option<T> {
        self.ask(partition, Query::new(visit)).await
    }

    /// Runs a closure on a partition's owner. Outside `partition`, only tests may do so.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn visit<T: Send + 'static>(
        &self,
        partition: Partition,
        visit: impl FnOnce(&mut Partitions, Now) -> T + Send + 'static,
    ) -> Option<T> {
        self.ask(partition, Query::new(visit)).await
    }

    /// Asks a partition's owner. Returns `None` if the owner has stopped or takes over two seconds.
    ///
    /// Bypasses the in-flight limit so that anti-entropy progresses under load. Concurrent calls take turns.
    pub(crate) async fn ask<T: Send + 'static>(&self, partition: Partition, query: Query<T>) -> Option<T> {
        let (visit, receiver) = query.into_message();
        let handles = self.handles.load_full();
        let handle = handles.get(self.owner_of(partition, handles.len()).0)?;
        let _turn = match handle.status.records() {
            ..=MAX_UNQUEUED_RECORDS => None,
            _ => Some(timeout(VISIT_QUEUE_TIMEOUT, handle.status.visiting.lock()).await.ok()?),
        };
        handle.send_beyond_limit(visit).ok()?;
        timeout(VISIT_TIMEOUT, receiver).await.ok()?.ok()
    }

    /// Returns the number of records, including tombstones.
    pub(crate) fn records(&self) -> usize {
        self.load().iter().map(|handle| handle.status.records()).sum()
    }

    /// Whether any owner has a live peer.
    pub fn has_peers(&self) -> bool {
        let is_used = |it: &Totals| it.leechers + it.partial_seeds + it.seeders > 0;
        self.load().iter().any(|handle| handle.status.totals.lock().iter().any(is_used))
    }

    /// Maps a partition to one of `count` owners.
    #[inline]
    pub fn owner_of(&self, partition: Partition, count: usize) -> OwnerIndex {
        OwnerIndex(partition.index() % count.max(1))
    }

    /// Maps a swarm's keyed hash to its current owner.
    pub fn owner_of_swarm(&self, hash: u64) -> OwnerIndex {
        self.owner_of(self.partition(hash), self.load().len())
    }

    /// Groups items by the owner of their swarm, omitting empty groups.
    pub(crate) fn group_by_owner<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        hash_of: impl Fn(&T) -> u64,
    ) -> impl Iterator<Item = (OwnerHandle, Vec<T>)> {
        let handles = self.handles.load_full();
        let items = items.into_iter();
        let (_, max_items) = items.size_hint();
        // Reserve twice the average, so that groups rarely reallocate.
        let room = 2 * max_items.unwrap_or(0) / handles.len().max(1);
        let mut groups: Vec<Vec<T>> = handles.iter().map(|_| Vec::with_capacity(room)).collect();
        for item in items {
            let OwnerIndex(at) = self.owner_of(self.partition(hash_of(&item)), handles.len());
            // `None` only before the owners have started.
            if let Some(group) = groups.get_mut(at) {
                group.push(item);
            }
        }
        let groups = groups.into_iter().enumerate().filter(|(_, group)| !group.is_empty());
        groups.map(move |(at, group)| (handles[at].clone(), group))
    }
}
