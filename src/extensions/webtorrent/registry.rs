//! The peers on this node's sockets, and the leases under which their owners know them.
//!
//! Whatever goes wrong between this node and an owner, the remedy is the same: a new lease, with all peers of the
//! partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidings_cluster::NodeId;
use tidings_common::clock::Uptime;
use tidings_common::faults;
use tidings_protocol::{Counts, Source};
use tidings_swarm::Partition;
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{ErrorType, ReplySource};
use tidings_tracker::outcomes::{Outcomes, TraceSlot};
use tidings_tracker::router::{OWNER_TIMEOUT, Router};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::handoff::{OwnerHandoff, Registration};
use super::owner_client::{Call, IsBroken, Owner, OwnerClient};
use crate::owner::{
    Command, Offers, PeerInfo, PeerKey, Recipient, SETTLE_TIME, SocketId, Standing, Totals, UNACCEPTED, Verdict,
};
use crate::protocol::Id;

/// Interval between renewals, and the shortest life of a lease with an unchanged owner.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// Attempts of one announce: at the failed owner, its successor, and one more.
const MAX_ATTEMPTS: usize = 3;
/// Peers per command. They fit into a request frame.
const MAX_BATCH: usize = 2048;
/// Partitions whose leases are renewed before other tasks get a turn.
const PARTITIONS_PER_TURN: usize = 256;

/// What an owner has made of an announce.
pub(super) struct Selection {
    pub(super) counts: Counts,
    pub(super) recipients: Vec<Recipient>,
    pub(super) source: Source,
    pub(super) from: ReplySource,
    /// Only the offers of an active socket go anywhere.
    standing: Standing,
}

pub(super) struct Registry {
    owners: OwnerClient,
    outcomes: Arc<Outcomes>,
    /// Commands are sent under these locks, so that they reach the owner in the order of the changes.
    partitions: Box<[Mutex<LocalPartition>]>,
    random: fn() -> u64,
}

struct LocalPartition {
    partition: Partition,
    /// Only the owner decides between the sockets that claim one peer id.
    peers: BTreeMap<(PeerKey, SocketId), LocalPeer>,
    owners: OwnerHandoff<Owner, Lease>,
}

/// A peer of one of this node's sockets.
pub(super) struct LocalPeer {
    info: PeerInfo,
    /// Whether an owner has given it its peer id.
    is_accepted: bool,
}

impl LocalPeer {
    pub(super) fn key(&self) -> PeerKey {
        self.info.key
    }

    /// Describes the peer for a new lease. Of two rivals, the owner keeps the older, so a peer that no owner has
    /// accepted claims no age: on a node whose clock is behind, it could displace the peer whose id it has copied.
    fn claim(&self) -> PeerInfo {
        let since = if self.is_accepted { self.info.since } else { self.info.since.max(UNACCEPTED) };
        PeerInfo { since, ..self.info }
    }
}

/// A command that has been sent to an owner.
struct Sent {
    owner: Owner,
    verdict: oneshot::Receiver<Result<Verdict, ErrorType>>,
    /// How long to wait for the verdict.
    patience: Duration,
}

struct Lease {
    id: u64,
    /// Uptime at which it was taken.
    began: Uptime,
    is_broken: IsBroken,
}

impl Lease {
    fn call(&self) -> Call {
        Call { is_broken: Some(self.is_broken.clone()), waiter: None, trace: None }
    }
}

impl Selection {
    fn new((owner, verdict): (Owner, Verdict)) -> Result<Self, Reason> {
        let (counts, recipients, standing) = match verdict {
            Verdict::Swarm { counts, recipients } => (counts, recipients, Standing::Active),
            Verdict::Standby { counts } => (counts, Vec::new(), Standing::Standby),
            Verdict::PeerIdInUse => ([0; 4], Vec::new(), Standing::Contested),
            Verdict::Done | Verdict::Settling(_) | Verdict::UnknownLease => return Err(Reason::Lost),
        };
        let from = if owner.node().is_some() { ReplySource::Remote } else { ReplySource::Local };
        Ok(Self { counts: counts.into(), recipients, source: owner.source(), from, standing })
    }

    /// Adds what another owner of the same swarm has selected, up to `wanted` recipients in all.
    fn merge(&mut self, other: Self, wanted: usize) {
        let size = |counts: &Counts| counts.seeders + counts.leechers;
        if size(&other.counts) > size(&self.counts) {
            self.counts = other.counts;
        }
        // Only the current owner decides. The two may have chosen different sockets, which would silence both.
        if self.standing != Standing::Active {
            return;
        }
        for recipient in other.recipients {
            if self.recipients.len() < wanted
                && self.recipients.iter().all(|chosen| chosen.peer_id != recipient.peer_id)
            {
                self.recipients.push(recipient);
            }
        }
    }
}

impl Registry {
    pub(super) fn new(owners: OwnerClient, outcomes: Arc<Outcomes>, random: fn() -> u64) -> Self {
        let empty =
            |partition| LocalPartition { partition, peers: BTreeMap::new(), owners: OwnerHandoff::new(Owner::Here) };
        let partitions = owners.router.owners().partitions().iter().map(empty).map(Mutex::new).collect();
        Self { owners, outcomes, partitions, random }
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

    /// Returns the totals of the swarms that this node owns.
    pub(super) fn owned(&self) -> Totals {
        let mut owned = Totals::default();
        for (partition, totals) in self.owners.local.totals() {
            // A former owner keeps its swarms for a while, but its successor counts them.
            if self.owners.choose(partition) == Owner::Here {
                owned.swarms += totals.swarms;
                owned.peers += totals.peers;
                owned.seeders += totals.seeders;
            }
        }
        owned
    }

    /// Adds or updates a peer. [`Self::announce`] must follow.
    pub(super) fn insert(&self, peer: PeerInfo) {
        let mut local = self.lock(self.partition_of(peer.key.info_hash));
        let new = LocalPeer { info: peer, is_accepted: false };
        let known = &mut local.peers.entry((peer.key, peer.socket)).or_insert(new).info;
        known.seeder = peer.seeder;
        known.answering = peer.answering;
    }

    /// Removes peers of a socket, and returns those that were there.
    pub(super) fn remove(&self, socket: SocketId, keys: impl IntoIterator<Item = PeerKey>) -> Vec<LocalPeer> {
        let mut removed = Vec::new();
        for (partition, keys) in self.batches(keys, |key| *key) {
            let mut local = self.lock(partition);
            let batch: Vec<_> = keys.into_iter().filter_map(|key| local.peers.remove(&(key, socket))).collect();
            let peers = || batch.iter().map(LocalPeer::claim).collect();
            if !batch.is_empty() {
                self.send_under_leases(&local, |lease| Command::Remove { lease, peers: peers() });
            }
            removed.extend(batch);
        }
        removed
    }

    /// Undoes [`Self::remove`]. The peers keep their age, and so regain their ids.
    pub(super) fn restore(&self, peers: impl IntoIterator<Item = LocalPeer>) {
        for (partition, batch) in self.batches(peers, LocalPeer::key) {
            let mut local = self.lock(partition);
            let peers = || batch.iter().map(LocalPeer::claim).collect();
            self.send_under_leases(&local, |lease| Command::Add { lease, peers: peers() });
            local.peers.extend(batch.into_iter().map(|peer| ((peer.key(), peer.info.socket), peer)));
            // The partition may have had no lease.
            self.refresh(&mut local);
        }
    }

    /// Divides peers into batches that fit into one command each.
    fn batches<T>(&self, peers: impl IntoIterator<Item = T>, key: impl Fn(&T) -> PeerKey) -> Vec<(Partition, Vec<T>)> {
        let mut peers: Vec<_> = peers.into_iter().map(|peer| (self.partition_of(key(&peer).info_hash), peer)).collect();
        peers.sort_by_key(|(partition, _)| partition.0);
        let mut batches: Vec<(Partition, Vec<T>)> = Vec::new();
        for (partition, peer) in peers {
            match batches.last_mut() {
                Some((last, batch)) if *last == partition && batch.len() < MAX_BATCH => batch.push(peer),
                _ => batches.push((partition, vec![peer])),
            }
        }
        batches
    }

    fn send_under_leases(&self, local: &LocalPartition, command: impl Fn(u64) -> Command) {
        for registration in local.owners.registrations() {
            if let Some(lease) = &registration.lease {
                self.owners.send(&registration.owner, local.partition, command(lease.id), lease.call());
            }
        }
    }

    /// Tells the owner about a peer of `socket`, and has it select recipients. If the peer has been removed, this only
    /// fetches the counts.
    pub(super) async fn announce(
        &self,
        key: PeerKey,
        socket: SocketId,
        offers: Offers,
        trace: &mut TraceSlot,
    ) -> Result<Selection, Reason> {
        let partition = self.partition_of(key.info_hash);
        let command = |local: &LocalPartition, lease: Option<&Lease>| match (lease, local.peers.get(&(key, socket))) {
            (Some(lease), Some(peer)) => (Command::Announce { lease: lease.id, peer: peer.info, offers }, lease.call()),
            _ => (Command::Count { info_hash: key.info_hash }, Call::default()),
        };
        let mut result = Err(Reason::Timeout);
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 && self.time_to_settle(partition).is_zero() {
                // The same owner again, once the lease can be replaced.
                pause(RENEW_INTERVAL, trace).await;
            }
            // Until the owner has settled, offers find too few peers, and a peer id that is in use may look free.
            if offers.count > 0 || self.is_unaccepted(key, socket) {
                pause(self.time_to_settle(partition), trace).await;
            }
            result = self.call_owners(partition, command, offers.count.into(), trace).await;
            if result.is_ok() {
                break;
            }
        }
        match &result {
            Ok(selection) => {
                let has_age = |peer: &LocalPeer| peer.info.since != u64::MAX;
                let had_age = self.lock(partition).peers.get(&(key, socket)).is_some_and(has_age);
                self.set_standing(key, socket, selection.standing);
                // The other host may be this client before a change of address, and WebTorrent 3.0 takes a refusal as
                // final. A new owner may have accepted the claim, so all get it anew, now that it has lost its age.
                // Doing that again would put it behind the standbys that have come since.
                if selection.standing == Standing::Contested {
                    self.restore(self.remove(socket, had_age.then_some(key)));
                    return self.count(key.info_hash, trace).await;
                }
            }
            // Not every owner may have been asked, and none must lack the peer.
            Err(_) => {
                for lease in
                    self.lock(partition).owners.registrations().filter_map(|registration| registration.lease.as_ref())
                {
                    lease.is_broken.store(true, Relaxed);
                }
            }
        }
        result
    }

    /// Records what an owner has made of a socket's claim. One that another host contests loses its age, and starts anew
    /// if it is ever accepted. So waiting for a peer id gains no right to it.
    pub(super) fn set_standing(&self, key: PeerKey, socket: SocketId, standing: Standing) {
        if let Some(peer) = self.lock(self.partition_of(key.info_hash)).peers.get_mut(&(key, socket)) {
            peer.is_accepted = standing == Standing::Active;
            if standing == Standing::Contested {
                peer.info.since = u64::MAX;
            } else if peer.info.since == u64::MAX {
                peer.info.since = self.outcomes.clock().now().wall_millis;
            }
        }
    }

    /// Fetches the counts of a swarm.
    pub(super) async fn count(&self, info_hash: Id, trace: &mut TraceSlot) -> Result<Selection, Reason> {
        let partition = self.partition_of(info_hash);
        let command = |_: &LocalPartition, _: Option<&Lease>| (Command::Count { info_hash }, Call::default());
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
                self.refresh(&mut local);
                self.send_under_leases(&local, |lease| Command::Renew { lease });
            }
            yield_now().await;
        }
    }

    fn is_unaccepted(&self, key: PeerKey, socket: SocketId) -> bool {
        self.lock(self.partition_of(key.info_hash)).peers.get(&(key, socket)).is_some_and(|peer| !peer.is_accepted)
    }

    fn time_to_settle(&self, partition: Partition) -> Duration {
        if self.router().cluster().is_none() {
            return Duration::ZERO;
        }
        let mut local = self.lock(partition);
        self.refresh(&mut local);
        local.owners.time_to_settle(self.outcomes.now())
    }

    /// Chooses the owner anew, and takes the leases that the partition's peers need.
    fn refresh(&self, local: &mut LocalPartition) {
        let now = self.outcomes.now();
        let owner = self.owners.choose(local.partition);
        local.owners.update(owner, |owner| self.owners.is_usable(owner), now);

        for registration in local.owners.registrations_mut() {
            // The wait keeps the failures of an overloaded owner from multiplying its load.
            let is_spent = |lease: &Lease| {
                lease.is_broken.load(Relaxed)
                    && now >= lease.began + RENEW_INTERVAL
                    && !faults::KEEP_BROKEN_LEASES.is_on()
            };
            if local.peers.is_empty() {
                // It ends at the owner too, along with any peer whose removal was lost.
                registration.lease = None;
            } else if registration.lease.as_ref().is_none_or(is_spent) {
                let lease = Lease { id: (self.random)(), began: now, is_broken: IsBroken::default() };
                let peers: Vec<PeerInfo> = local.peers.values().map(LocalPeer::claim).collect();
                for (at, batch) in peers.chunks(MAX_BATCH).enumerate() {
                    let command = match at {
                        0 => Command::Register { lease: lease.id, peers: batch.to_vec() },
                        _ => Command::Add { lease: lease.id, peers: batch.to_vec() },
                    };
                    self.owners.send(&registration.owner, local.partition, command, lease.call());
                }
                registration.lease = Some(lease);
            }
        }
    }

    /// Sends a command to the owner, and then to every other owner that is in use. Of those, a slow one has only its
    /// hedge delay to reply.
    async fn call_owners(
        &self,
        partition: Partition,
        command: impl Fn(&LocalPartition, Option<&Lease>) -> (Command, Call),
        wanted: usize,
        trace: &mut TraceSlot,
    ) -> Result<Selection, Reason> {
        let send = |local: &LocalPartition, registration: &Registration<Owner, Lease>, trace: &mut TraceSlot| {
            let (command, call) = command(local, registration.lease.as_ref());
            self.send(&registration.owner, partition, command, call, trace)
        };
        let send_to_current = |trace: &mut TraceSlot| {
            let mut local = self.lock(partition);
            self.refresh(&mut local);
            send(&local, local.owners.current(), trace)
        };
        let mut reply = self.receive(send_to_current(trace), trace).await;
        if let Ok((_, Verdict::Settling(remaining))) = reply {
            pause(remaining.min(SETTLE_TIME), trace).await;
            reply = self.receive(send_to_current(trace), trace).await;
        }
        let (asked, verdict) = reply?;
        let mut selection = Selection::new((asked.clone(), verdict))?;
        if selection.standing == Standing::Contested {
            return Ok(selection);
        }

        // The former owner may have become the current one meanwhile, with a lease that lacks this command.
        let to_others: Vec<Sent> = {
            let local = self.lock(partition);
            let others = local.owners.registrations().filter(|registration| registration.owner != asked);
            others.map(|registration| send(&local, registration, trace)).collect()
        };
        for mut sent in to_others {
            let hedge_delay = sent.owner.hedge_delay_if_suspected();
            if let Some(hedge_delay) = hedge_delay {
                sent.patience = sent.patience.min(hedge_delay);
            }
            match self.receive(sent, trace).await.and_then(Selection::new) {
                Ok(other) if other.standing == Standing::Contested => return Ok(other),
                Ok(other) => selection.merge(other, wanted),
                // That owner may be the only one that knows other peers.
                Err(reason) if hedge_delay.is_none() && wanted > 0 && selection.recipients.is_empty() => {
                    return Err(reason);
                }
                Err(_) => {}
            }
        }
        Ok(selection)
    }

    fn send(
        &self,
        owner: &Owner,
        partition: Partition,
        command: Command,
        mut call: Call,
        trace: &mut TraceSlot,
    ) -> Sent {
        let (waiter, verdict) = oneshot::channel();
        call.waiter = Some(waiter);
        if let (Some(trace), Some(node)) = (trace.get(), owner.node()) {
            call.trace = Some(trace.begin_call(span::CALL_WEBTORRENT, node.id.to_string()));
        }
        self.owners.send(owner, partition, command, call);
        // A link reports its own timeouts, with a better error.
        Sent { owner: owner.clone(), verdict, patience: self.owners.timeout(owner) + OWNER_TIMEOUT }
    }

    async fn receive(&self, sent: Sent, trace: &mut TraceSlot) -> Result<(Owner, Verdict), Reason> {
        let Sent { owner, verdict, patience } = sent;
        let verdict = match timeout(patience, verdict).await {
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
            Ok(verdict) => Ok((owner, verdict)),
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
