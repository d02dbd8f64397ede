//! The owner actor, which stores a subset of this node's partitions and applies requests to them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tidings_cluster::NodeIndex;
use tidings_common::clock::{Clock, Now};
use tidings_common::faults;
use tidings_config::Replicate;
use tidings_protocol::{Counts, Family, Source, health_check, udp};
use tidings_swarm::{AddressFamily, HlcTime, KeyedHash, Limit, PartitionCount, Quota, Second, Stamp, Store};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{BatchTimes, ReplySource};

use super::backlog::Backlog;
use super::clock_history::ClockHistory;
use super::handle::OwnerStatus;
use super::message::{AnnounceBatch, AnnounceReplyTo, AnnounceRequest, OwnerMessage, RemoteBatch};
use super::partitions::Partitions;
use super::reply::{PendingAcks, ReplyContext, ReplyData, ReplyWriter, trace_slow};
use super::sweep::Sweep;
use super::torrent_count::TorrentCount;
use crate::access::{Emergency, Freshness};
use crate::net::outbox::Outbox;
use crate::outcomes::{Outcomes, served_from};
use crate::partition::replication::{Cause, CrossRegion, RecordChange, Replication};
use crate::partition::snapshot::ChangeLog;

/// Configuration and services shared by all owners of a node.
pub struct OwnerContext {
    /// Keyed hasher for info hashes and peers.
    pub hash: KeyedHash,
    /// The number of partitions of the cluster.
    pub partitions: PartitionCount,
    /// Source of the current announce interval and peer TTL.
    pub emergency: Arc<Emergency>,
    /// Data residency policy for peers that announce in this region.
    pub replicate: Replicate,
    /// Node-wide swarm and peer limits.
    pub quota: Arc<Quota>,
    pub clock: Arc<dyn Clock>,
    /// Sends deltas to replicas; `None` on a standalone node.
    pub replication: Option<Arc<Replication>>,
    pub outcomes: Arc<Outcomes>,
    /// Receives every applied announce; `None` unless the event stream is enabled.
    pub events: Option<Arc<tidings_events::Queue>>,
}

/// Startup arguments of an [`Owner`].
pub(crate) struct OwnerArguments {
    /// Shared by all owners.
    pub common: Arc<OwnerContext>,
    /// The outbox of the owner's thread.
    pub outbox: Arc<Outbox>,
    pub status: Arc<OwnerStatus>,
    /// Seed for peer selection.
    pub seed: u64,
}

pub(crate) struct Owner;

pub(crate) struct OwnerState {
    common: Arc<OwnerContext>,
    outbox: Arc<Outbox>,
    status: Arc<OwnerStatus>,
    partitions: Partitions,
    random: SmallRng,
    /// Reusable buffer with one random number per announce of a batch.
    randoms: Vec<u64>,
    /// Reusable buffer for the peers of a reply.
    peers: Vec<u8>,
    /// Reusable buffer for the events of a batch.
    events: Vec<tidings_events::Applied>,
    /// Deltas buffered for other regions.
    cross_region: CrossRegion,
    backlog: Backlog,
    clock_history: ClockHistory,
    sweep: Sweep,
    torrents: TorrentCount,
}

impl Actor for Owner {
    type Msg = OwnerMessage;
    type State = OwnerState;
    type Arguments = OwnerArguments;

    async fn pre_start(
        &self,
        _: ActorRef<OwnerMessage>,
        arguments: OwnerArguments,
    ) -> Result<OwnerState, ActorProcessingErr> {
        let OwnerArguments { common, outbox, status, seed } = arguments;
        let peer_ttl = common.emergency.peer_ttl(common.clock.uptime());
        let mut partitions = Partitions::new(common.hash, common.partitions, peer_ttl, &common.quota);
        // An older record may still arrive from another node, or from the event stream.
        if common.replication.is_some() || common.events.is_some() {
            partitions.v4.keep_all_stops();
            partitions.v6.keep_all_stops();
        }
        if common.replication.is_some() {
            partitions.v4.enable_digests();
            partitions.v6.enable_digests();
        }
        if common.replicate != Replicate::Full {
            partitions.v4.keep_in_region();
            partitions.v6.keep_in_region();
        }
        let sweep = Sweep::new(common.clock.uptime());
        Ok(OwnerState {
            common,
            outbox,
            status,
            partitions,
            random: SmallRng::seed_from_u64(seed),
            randoms: Vec::new(),
            peers: Vec::new(),
            events: Vec::new(),
            cross_region: CrossRegion::default(),
            backlog: Backlog::default(),
            clock_history: ClockHistory::default(),
            sweep,
            torrents: TorrentCount::default(),
        })
    }

    async fn handle(
        &self,
        _: ActorRef<OwnerMessage>,
        message: OwnerMessage,
        state: &mut OwnerState,
    ) -> Result<(), ActorProcessingErr> {
        let weight = message.weight();
        let now = state.common.clock.now();
        if !state.sweep.ages_are_exact(now) {
            state.discard_all(now);
        }
        match message {
            OwnerMessage::Announces(batch) => state.handle_announces(batch, now),
            OwnerMessage::Deltas(deltas) => deltas.merge(&mut state.partitions, state.common.hash, now),
            OwnerMessage::Scrape(family, keys, reply) => {
                // The caller may have timed out.
                let _ = reply.send(keys.iter().map(|key| state.partitions.counts(family, key)).collect());
            }
            OwnerMessage::Tick => {
                state.status.tick_pending.store(false, Relaxed);
                state.tick(now);
            }
            OwnerMessage::Visit(visit) => visit(&mut state.partitions, now),
        }
        state.status.in_flight.fetch_sub(weight, Relaxed);
        Ok(())
    }
}

impl OwnerState {
    /// Queues deltas for replicas. `pending` replies are sent when their replica acknowledges.
    fn flush(&mut self, now: Now, mut pending: PendingAcks) {
        if let Some(replication) = &self.common.replication {
            let on_ack = |replica| pending.on_ack(replica);
            replication.flush(&mut self.partitions.changes, &mut self.cross_region, now, on_ack);
        }
        // Any remaining replies wait for a replica that is no longer in the routes.
        pending.release();
    }

    /// Drops all records after a pause so long that their ages may have wrapped. They have expired anyway.
    #[cold]
    fn discard_all(&mut self, now: Now) {
        let records = self.partitions.clear();
        self.cross_region = CrossRegion::default();
        self.sweep = Sweep::new(now.uptime);
        if records > 0 {
            tracing::warn!(event = "records_discarded", records, "node was paused for hours; discarding all peers");
        }
    }

    fn tick(&mut self, now: Now) {
        if let Some(replication) = &self.common.replication {
            self.clock_history.push(now.uptime, self.partitions.tick(now));
            self.backlog.tick(replication.is_stranded(), &mut self.partitions);
        }
        self.flush(now, PendingAcks::default());
        if let Some(replication) = &self.common.replication {
            replication.flush_cross_region(&mut self.cross_region, now);
        }
        self.partitions.set_peer_ttl(self.common.emergency.peer_ttl(now.uptime));
        self.sweep.tick(&mut self.partitions, now);
        self.status.torrents.store(self.torrents.get(&self.partitions, now.uptime), Relaxed);
        let Partitions { v4, v6, .. } = &self.partitions;
        *self.status.totals.lock() = [v4.totals(), v6.totals()];
    }
}

/// Minimum queue wait that gets a span. Shorter waits are normal and show as a gap in the trace.
const MIN_QUEUE_SPAN: Duration = Duration::from_millis(1);

/// Result of applying an announce to its swarm.
#[derive(Default)]
struct Applied {
    /// The swarm's counts, this announce included.
    counts: Counts,
    /// The record changed and must be replicated.
    changed: bool,
    /// The stamp of the peer's record, if it has one.
    stamp: Option<Stamp>,
    /// The limit that kept the peer from being stored.
    refused_by: Option<Limit>,
}

/// The time at which a batch is applied.
#[derive(Clone, Copy)]
struct WriteTime {
    now: Now,
    /// How far to backdate its stamps; see [`AnnounceBatch::due`].
    overdue_millis: u64,
    /// Lower bound on its stamps.
    earliest: HlcTime,
}

/// Time and randomness for applying one announce.
#[derive(Clone, Copy)]
struct ApplyContext {
    now: Now,
    stamp: HlcTime,
    random: u64,
}

impl OwnerState {
    /// Applies the announces of a batch and replies to them.
    fn handle_announces(&mut self, mut batch: AnnounceBatch, now: Now) {
        if now.uptime > batch.until {
            return batch.shed(Reason::Late);
        }
        let AnnounceBatch { ref mut requests, times, due, ref remote, ref outcomes, .. } = batch;
        let overdue_millis = now.uptime.as_millis().saturating_sub(due.as_millis()) as u64;
        let time = WriteTime { now, overdue_millis, earliest: self.clock_history.at(due) };
        self.prefetch(requests);
        for at in self.partitions.sampler.sample(requests.len()) {
            let info_hash = requests[at].announce.info_hash;
            if !health_check::is_probe(&info_hash) {
                self.partitions.busiest.count(info_hash, now.uptime);
            }
        }

        let randoms = std::mem::take(&mut self.randoms);
        let outbox = self.outbox.clone();
        let by_udp = requests.iter().any(|request| matches!(request.reply_to, AnnounceReplyTo::Udp(_)));
        let mut out = ReplyWriter::new(by_udp.then_some(&*outbox));
        if remote.is_some() {
            out.reserve_for_remote(requests.len());
        }
        let mut pending = PendingAcks::default();
        let intervals = self.common.emergency.intervals(now.uptime);
        let mut peers = std::mem::take(&mut self.peers);
        let waits_for_replica =
            self.common.replication.as_ref().is_some_and(|replication| replication.waits_for_replica());
        for (request, &random) in requests.iter_mut().zip(&randoms) {
            let (is_stale, jitter) = (request.source == Source::Stale, self.random.next_u32());
            // Fast path: a fresh reply with no trace and no acknowledgement to wait for goes straight into the outbox.
            if let (AnnounceReplyTo::Udp(client), Some(writer), false) =
                (&request.reply_to, &mut out.udp, request.trace.is_traced() || waits_for_replica || is_stale)
            {
                let interval = intervals.choose(Freshness::Fresh, jitter);
                let mut refused_by = None;
                writer.reply(client.socket, &client.endpoint, |out| {
                    let head = |counts, out: &mut _| udp::write_announce(out, client.transaction_id, interval, &counts);
                    refused_by = self.apply(request, time, random, out, head).refused_by;
                });
                out.tally.add(request.announce.peer.family(), request.source);
                if let Some(limit) = refused_by {
                    warn_unstored(request, limit, times, outcomes);
                    if let Some(mut trace) = request.trace.take() {
                        trace.conclude(served_from(request.source));
                        writer.traced(trace);
                    }
                }
                continue;
            }
            let mut request = request.take();
            peers.clear();
            let Applied { counts, changed, refused_by, .. } = self.apply_traced(&mut request, time, random, &mut peers);
            if let Some(limit) = refused_by {
                warn_unstored(&mut request, limit, times, outcomes);
            }
            let interval = intervals.choose(Freshness::of(is_stale, &request.announce, &peers), jitter);
            let answer = ReplyData { counts, peers: &peers, interval, from: ReplySource::Local };
            match self.replica_to_wait_for(&request, changed) {
                None => {
                    if waits_for_replica && changed {
                        outcomes.unreplicated.fetch_add(1, Relaxed);
                    }
                    request.answer(&answer, &mut out);
                }
                Some(replica) => pending.push(replica, request, &answer, || ReplyContext {
                    outbox: outbox.clone(),
                    outcomes: outcomes.clone(),
                    times,
                    began: now.uptime,
                    replica: self.common.replication.as_ref().and_then(|replication| replication.node_id(replica)),
                    remote: remote.as_ref().map(|remote| remote.replies.clone()),
                }),
            }
        }
        (self.randoms, self.peers) = (randoms, peers);
        self.queue_events(times.received, remote.as_ref());

        if let Some(remote) = remote {
            remote.replies.reserve(pending.len());
        }
        let answered = out.finish(remote.as_ref().map(|remote| &*remote.replies), times, outcomes);
        if answered.is_some_and(|answered| outcomes.traces().is_slow(times.received, answered)) {
            trace_slow(requests, times, now.uptime, outcomes);
        }
        requests.clear();
        if !pending.is_empty() {
            self.flush(now, pending);
        }
    }

    /// Completes the events of a batch with its origin, and hands them over.
    fn queue_events(&mut self, received: Duration, remote: Option<&RemoteBatch>) {
        let Some(queue) = &self.common.events else { return };
        let received_millis = remote.map_or(received.as_millis() as u64, |remote| remote.received_millis);
        for event in &mut self.events {
            (event.receiver, event.received_millis) = (remote.map(|remote| remote.incarnation), received_millis);
        }
        queue.append(&mut self.events);
    }

    /// Prefetches the swarms and peers of a whole batch so that cache misses overlap, and draws its random numbers.
    fn prefetch(&mut self, requests: &[AnnounceRequest]) {
        self.randoms.clear();
        if let [_] = requests {
            return self.randoms.push(self.random.next_u64());
        }
        for AnnounceRequest { announce, hash, .. } in requests {
            match announce.peer.family() {
                Family::V4 => self.partitions.v4.prefetch_swarm(*hash, &announce.info_hash),
                Family::V6 => self.partitions.v6.prefetch_swarm(*hash, &announce.info_hash),
            }
        }
        for request in requests {
            let random = self.random.next_u64();
            self.randoms.push(random);
            match request.announce.peer.family() {
                Family::V4 => prefetch_peers(&self.partitions.v4, request, random),
                Family::V6 => prefetch_peers(&self.partitions.v6, request, random),
            }
        }
    }

    /// [`OwnerState::apply`], with a span if the announce is traced.
    fn apply_traced(
        &mut self,
        request: &mut AnnounceRequest,
        time: WriteTime,
        random: u64,
        peers: &mut Vec<u8>,
    ) -> Applied {
        if let Some(trace) = request.trace.get() {
            trace.steps().step_if(span::QUEUE, MIN_QUEUE_SPAN);
        }
        let applied = self.apply(request, time, random, peers, |_, _| {});
        if let Some(trace) = request.trace.get() {
            let context = trace.steps().step(span::PARTITION);
            if applied.changed {
                self.partitions.changes.causes.push(Cause { hash: request.hash, context, forwarded: false });
            }
        }
        applied
    }

    /// Applies an announce, calls `head` with the swarm's counts, and appends the peers that `random` selects.
    fn apply(
        &mut self,
        request: &AnnounceRequest,
        WriteTime { now, overdue_millis, earliest }: WriteTime,
        random: u64,
        out: &mut Vec<u8>,
        head: impl FnOnce(Counts, &mut Vec<u8>),
    ) -> Applied {
        let Partitions { v4, v6, changes, log, hlc, .. } = &mut self.partitions;
        let stamp = hlc.tick(now.wall_millis).minus(overdue_millis).max(earliest);
        let moment = ApplyContext { now, stamp, random };
        let changes = self.common.replication.is_some().then_some(changes);
        let applied = match request.announce.peer.family() {
            Family::V4 => apply_to(v4, request, moment, out, head, log, changes.map(|changes| &mut changes.v4)),
            Family::V6 => apply_to(v6, request, moment, out, head, log, changes.map(|changes| &mut changes.v6)),
        };
        if self.common.events.is_some() {
            self.events.push(tidings_events::Applied {
                announce: request.announce,
                receiver: None,
                received_millis: 0,
                wall_millis: now.wall_millis,
                stamp: applied.stamp,
                counts: applied.counts,
                user: request.user.clone(),
                trace: request.trace.context(),
            });
        }
        applied
    }

    /// Returns the replica that must acknowledge an announce before the reply is sent.
    fn replica_to_wait_for(&self, request: &AnnounceRequest, changed: bool) -> Option<NodeIndex> {
        self.common.replication.as_ref().filter(|_| changed)?.replica_to_wait_for(request.hash)
    }
}

/// Notes that a limit has kept a peer from being stored.
#[cold]
fn warn_unstored(request: &mut AnnounceRequest, limit: Limit, times: BatchTimes, outcomes: &Outcomes) {
    let warning = match limit {
        Limit::Node => Reason::StoreFull,
        Limit::Swarm => Reason::SwarmFull,
        Limit::Host => Reason::HostLimit,
    };
    outcomes.warn(&request.describe(times), warning, &mut request.trace);
}

fn prefetch_peers<F: AddressFamily>(store: &Store<F>, request: &AnnounceRequest, random: u64) {
    if let Some(key) = F::key(request.announce.peer) {
        store.prefetch_peers(request.hash, &request.announce.info_hash, key, random);
    }
}

fn apply_to<F: AddressFamily>(
    store: &mut Store<F>,
    request: &AnnounceRequest,
    ApplyContext { now, stamp, random }: ApplyContext,
    out: &mut Vec<u8>,
    head: impl FnOnce(Counts, &mut Vec<u8>),
    log: &mut ChangeLog,
    changes: Option<&mut Vec<RecordChange<F>>>,
) -> Applied {
    let AnnounceRequest { announce, hash, .. } = request;
    let Some(key) = F::key(announce.peer) else { return Applied::default() };
    if faults::LOSE_PEERS.is_on() && hash.wrapping_add(announce.peer.port().into()).is_multiple_of(500) {
        head(Counts::default(), out);
        return Applied::default();
    }
    let second = Second::new(now.uptime.as_secs());
    let outcome = store.announce(*hash, announce, key, second, stamp);
    head(outcome.counts, out);
    store.select(&outcome, announce.num_want.into(), second, random, out);
    if let Some(record) = outcome.change {
        log.push(&announce.info_hash, outcome.counts.completed, &[record], now);
    }
    let changed = match (changes, outcome.change) {
        (Some(changes), Some(record)) => {
            changes.push(RecordChange { hash: *hash, info_hash: announce.info_hash, record, forwarded: false });
            true
        }
        _ => false,
    };
    Applied { counts: outcome.counts, changed, stamp: outcome.stamp, refused_by: outcome.refused_by }
}
