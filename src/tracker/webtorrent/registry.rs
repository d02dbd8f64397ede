//! The peers on this node's sockets, and the leases under which their owners know them.
//!
//! Whatever goes wrong between this node and an owner, the remedy is the same: a new lease, with all peers of the
//! partition.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidings_cluster::NodeId;
use tidings_protocol::webtorrent::Id;
use tidings_protocol::{Counts, Source};
use tidings_swarm::Partition;
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{ErrorType, ReplySource};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::owner::{Call, IsBroken, Owner, OwnerClient};
use crate::outcomes::{Outcomes, TraceSlot};
use crate::partition::{Command, PeerKey, Recipient, Registration, SocketId, Verdict};
use crate::router::{OWNER_TIMEOUT, Router};

/// Interval between renewals, and the shortest life of a lease with an unchanged owner.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// Time for all nodes to notice a failed owner and register their peers with the next. An announce waits for it, because
/// its offers would otherwise find nobody, and the client sends no more for a whole interval.
const SETTLE_TIME: Duration = Duration::from_millis(2500);
/// Time for which a former owner that still works is used beside the new one. Nodes learn of such a move by gossip,
/// which is slower than noticing a failure.
const OVERLAP: Duration = Duration::from_secs(20);
/// Attempts of one announce: at the failed owner, its successor, and one more.
const MAX_ATTEMPTS: usize = 3;
/// Registrations per command. They fit into a request frame.
const MAX_BATCH: usize = 4096;
/// Partitions whose leases are renewed before other tasks get a turn.
const PARTITIONS_PER_TURN: usize = 256;

/// What an owner has made of an announce.
pub(super) struct Selection {
    pub(super) counts: Counts,
    pub(super) recipients: Vec<Recipient>,
    pub(super) source: Source,
    pub(super) from: ReplySource,
}

/// Another socket has this peer id in this swarm.
pub(super) struct PeerIdInUse;

pub(super) struct Registry {
    owners: OwnerClient,
    outcomes: Arc<Outcomes>,
    /// Commands are sent under these locks, so that they reach the owner in the order of the changes.
    partitions: Box<[Mutex<LocalPartition>]>,
    random: fn() -> u64,
}

struct LocalPartition {
    partition: Partition,
    peers: HashMap<PeerKey, Registration>,
    current: Tenancy,
    /// With the former owner, during the [`OVERLAP`].
    former: Option<Tenancy>,
    /// Uptime at which the owner last changed; `None` until this node has chosen one.
    changed_at: Option<Duration>,
}

/// This node's relation with one owner of a partition.
struct Tenancy {
    owner: Owner,
    /// `None` while there are no peers.
    lease: Option<Lease>,
}

#[derive(Clone, Copy)]
enum Which {
    Current,
    Former,
}

struct Lease {
    id: u64,
    /// Uptime at which it was taken.
    began: Duration,
    is_broken: IsBroken,
}

impl Lease {
    fn call(&self) -> Call {
        Call { is_broken: Some(self.is_broken.clone()), waiter: None, trace: None }
    }
}

impl LocalPartition {
    fn tenancies(&self) -> impl Iterator<Item = &Tenancy> {
        std::iter::once(&self.current).chain(&self.former)
    }

    /// Returns how long it may take until an owner knows the peers of all nodes.
    fn time_to_settle(&self, now: Duration) -> Duration {
        match (&self.former, self.changed_at) {
            (Some(_), _) => Duration::ZERO,
            (None, Some(changed_at)) => (changed_at + SETTLE_TIME).saturating_sub(now),
            (None, None) => SETTLE_TIME,
        }
    }

    fn change_owner(&mut self, owner: Owner, now: Duration) {
        let was_settled = self.time_to_settle(now).is_zero();
        // Of two earlier owners, the first is the one with which the slowest nodes are still registered.
        let earliest = self.former.take().filter(|former| former.owner.node() != owner.node());
        let replaced = std::mem::replace(&mut self.current, Tenancy { owner, lease: None });
        self.former = earliest.or(was_settled.then_some(replaced));
        self.changed_at = Some(now);
    }
}

impl Selection {
    /// Adds what another owner of the same swarm has selected, up to `wanted` recipients in all.
    fn merge(&mut self, other: Self, wanted: usize) {
        let size = |counts: &Counts| counts.seeders + counts.leechers;
        if size(&other.counts) > size(&self.counts) {
            self.counts = other.counts;
        }
        for recipient in other.recipients {
            if self.recipients.len() < wanted && self.recipients.iter().all(|it| it.peer_id != recipient.peer_id) {
                self.recipients.push(recipient);
            }
        }
    }
}

impl Registry {
    pub(super) fn new(me: NodeId, router: Router, outcomes: Arc<Outcomes>, random: fn() -> u64) -> Self {
        let empty = |partition| LocalPartition {
            partition,
            peers: HashMap::new(),
            current: Tenancy { owner: Owner::Here, lease: None },
            former: None,
            changed_at: None,
        };
        let partitions = router.owners().partitions().iter().map(empty).map(Mutex::new).collect();
        Self { owners: OwnerClient::new(me, router), outcomes, partitions, random }
    }

    pub(super) fn router(&self) -> &Router {
        &self.owners.router
    }

    fn partition_of(&self, info_hash: Id) -> Partition {
        let owners = self.owners.router.owners();
        owners.partition(owners.hash(&info_hash.into()))
    }

    fn lock(&self, partition: Partition) -> MutexGuard<'_, LocalPartition> {
        self.partitions[partition.index()].lock()
    }

    pub(super) fn owner_of(&self, info_hash: Id) -> NodeId {
        let owner = self.owners.choose(self.partition_of(info_hash));
        owner.node().map_or(&self.owners.me, |node| &node.id).clone()
    }

    /// Adds or updates a peer. [`Self::announce`] must follow.
    pub(super) fn insert(&self, peer: Registration) -> Result<(), PeerIdInUse> {
        let mut local = self.lock(self.partition_of(peer.key.info_hash));
        let known = local.peers.entry(peer.key).or_insert(peer);
        if known.socket != peer.socket {
            return Err(PeerIdInUse);
        }
        known.seeder = peer.seeder;
        Ok(())
    }

    /// Removes peers that a socket has inserted.
    pub(super) fn remove(&self, keys: impl IntoIterator<Item = PeerKey>) {
        let mut keys: Vec<_> = keys.into_iter().map(|key| (self.partition_of(key.info_hash), key)).collect();
        keys.sort_unstable_by_key(|(partition, _)| partition.0);
        for batch in keys.chunk_by(|one, other| one.0 == other.0).flat_map(|group| group.chunks(MAX_BATCH)) {
            let mut local = self.lock(batch[0].0);
            let peers: Vec<_> = batch.iter().filter_map(|(_, key)| local.peers.remove(key)).collect();
            self.send_under_leases(&local, |lease| Command::Remove { lease, peers: peers.clone() });
        }
    }

    fn send_under_leases(&self, local: &LocalPartition, command: impl Fn(u64) -> Command) {
        for tenancy in local.tenancies() {
            if let Some(lease) = &tenancy.lease {
                self.owners.send(&tenancy.owner, local.partition, command(lease.id), lease.call());
            }
        }
    }

    /// Tells the owner about a peer of `socket`, and has it select recipients. If the peer has been removed, this only
    /// fetches the counts.
    pub(super) async fn announce(
        &self,
        key: PeerKey,
        socket: SocketId,
        offers: u8,
        trace: &mut TraceSlot,
    ) -> Result<Selection, Reason> {
        let partition = self.partition_of(key.info_hash);
        let command = |local: &LocalPartition, tenancy: &Tenancy| match (&tenancy.lease, local.peers.get(&key)) {
            (Some(lease), Some(peer)) if peer.socket == socket => {
                (Command::Announce { lease: lease.id, peer: *peer, offers }, lease.call())
            }
            _ => (Command::Count { info_hash: key.info_hash }, Call::default()),
        };
        let mut result = Err(Reason::Timeout);
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 && self.time_to_settle(partition).is_zero() {
                // The same owner again, once the lease can be replaced.
                pause(RENEW_INTERVAL, trace).await;
            }
            if offers > 0 {
                pause(self.time_to_settle(partition), trace).await;
            }
            result = self.call_owners(partition, command, offers.into(), trace).await;
            if matches!(result, Ok(_) | Err(Reason::PeerIdInUse)) {
                break;
            }
        }
        result
    }

    /// Fetches the counts of a swarm.
    pub(super) async fn count(&self, info_hash: Id, trace: &mut TraceSlot) -> Result<Selection, Reason> {
        let partition = self.partition_of(info_hash);
        let command = |_: &LocalPartition, _: &Tenancy| (Command::Count { info_hash }, Call::default());
        match self.call_owners(partition, command, 0, trace).await {
            // The failure has ruled that owner out.
            Err(_) => self.call_owners(partition, command, 0, trace).await,
            selection => selection,
        }
    }

    /// Follows changes of owners, renews the leases, and replaces the broken ones.
    pub(super) async fn renew(&self) {
        self.owners.prune();
        for partitions in self.partitions.chunks(PARTITIONS_PER_TURN) {
            for partition in partitions {
                let mut local = partition.lock();
                if local.peers.is_empty() {
                    local.peers.shrink_to_fit();
                }
                self.refresh(&mut local);
                self.send_under_leases(&local, |lease| Command::Renew { lease });
            }
            yield_now().await;
        }
    }

    fn time_to_settle(&self, partition: Partition) -> Duration {
        if self.router().cluster().is_none() {
            return Duration::ZERO;
        }
        let mut local = self.lock(partition);
        self.refresh(&mut local);
        local.time_to_settle(self.outcomes.now())
    }

    /// Chooses the owner anew, and takes the leases that the partition's peers need.
    fn refresh(&self, local: &mut LocalPartition) {
        let now = self.outcomes.now();
        let owner = self.owners.choose(local.partition);
        if owner.node() != local.current.owner.node() || local.changed_at.is_none() {
            local.change_owner(owner, now);
        } else {
            // The link may be a new one.
            local.current.owner = owner;
        }
        let is_over = local.changed_at.is_some_and(|changed_at| now >= changed_at + OVERLAP);
        local.former.take_if(|former| is_over || !self.owners.is_usable(&former.owner));

        for tenancy in std::iter::once(&mut local.current).chain(&mut local.former) {
            // The wait keeps the failures of an overloaded owner from multiplying its load.
            let is_spent = |lease: &Lease| lease.is_broken.load(Relaxed) && now >= lease.began + RENEW_INTERVAL;
            if local.peers.is_empty() {
                // It ends at the owner too, along with any peer whose removal was lost.
                tenancy.lease = None;
            } else if tenancy.lease.as_ref().is_none_or(is_spent) {
                let lease = Lease { id: (self.random)(), began: now, is_broken: IsBroken::default() };
                let peers: Vec<Registration> = local.peers.values().copied().collect();
                for batch in peers.chunks(MAX_BATCH) {
                    let command = Command::Register { lease: lease.id, peers: batch.to_vec() };
                    self.owners.send(&tenancy.owner, local.partition, command, lease.call());
                }
                tenancy.lease = Some(lease);
            }
        }
    }

    /// Sends a command to the owner, and during an overlap also to the former one.
    async fn call_owners(
        &self,
        partition: Partition,
        command: impl Fn(&LocalPartition, &Tenancy) -> (Command, Call) + Copy,
        wanted: usize,
        trace: &mut TraceSlot,
    ) -> Result<Selection, Reason> {
        let mut selection = self.call(partition, Which::Current, command, trace).await?.ok_or(Reason::Lost)?;
        match self.call(partition, Which::Former, command, trace).await {
            Ok(Some(other)) => selection.merge(other, wanted),
            Ok(None) => {}
            Err(reason) => {
                if reason != Reason::PeerIdInUse {
                    // The next attempt relies on the new owner alone.
                    self.lock(partition).former = None;
                }
                return Err(reason);
            }
        }
        Ok(selection)
    }

    /// Returns `None` if there is no such owner.
    async fn call(
        &self,
        partition: Partition,
        which: Which,
        command: impl Fn(&LocalPartition, &Tenancy) -> (Command, Call),
        trace: &mut TraceSlot,
    ) -> Result<Option<Selection>, Reason> {
        let (owner, verdict) = {
            let mut local = self.lock(partition);
            let tenancy = match which {
                Which::Current => {
                    self.refresh(&mut local);
                    Some(&local.current)
                }
                Which::Former => local.former.as_ref(),
            };
            let Some(tenancy) = tenancy else { return Ok(None) };
            let (command, mut call) = command(&local, tenancy);
            let (waiter, verdict) = oneshot::channel();
            call.waiter = Some(waiter);
            if let (Some(trace), Some(node)) = (trace.get(), tenancy.owner.node()) {
                call.trace = Some(trace.begin_call(span::CALL_WEBTORRENT, node.id.to_string()));
            }
            self.owners.send(&tenancy.owner, partition, command, call);
            (tenancy.owner.clone(), verdict)
        };
        // A link reports its own timeouts, with a better error.
        let verdict = match timeout(self.owners.timeout(&owner) + OWNER_TIMEOUT, verdict).await {
            Ok(Ok(verdict)) => verdict,
            Ok(Err(_)) => Err(ErrorType::Request(Reason::Overloaded)),
            Err(_) => Err(ErrorType::Request(Reason::Timeout)),
        };
        if let Some(trace) = trace.get() {
            match owner {
                Owner::Here => _ = trace.steps().step(span::PARTITION),
                Owner::Remote(..) => trace.end_call(verdict.as_ref().err().copied()),
            }
        }
        match verdict {
            Ok(Verdict::Swarm { counts, recipients }) => {
                let from = if owner.node().is_some() { ReplySource::Remote } else { ReplySource::Local };
                Ok(Some(Selection { counts: counts.into(), recipients, source: owner.source(), from }))
            }
            Ok(Verdict::PeerIdInUse) => Err(Reason::PeerIdInUse),
            Ok(Verdict::Done | Verdict::UnknownLease) => Err(Reason::Lost),
            Err(ErrorType::Request(reason)) => Err(reason),
            Err(_) => Err(Reason::Timeout),
        }
    }
}

async fn pause(length: Duration, trace: &mut TraceSlot) {
    if length.is_zero() {
        return;
    }
    sleep(length).await;
    if let Some(trace) = trace.get() {
        trace.steps().step(span::SETTLE);
    }
}
