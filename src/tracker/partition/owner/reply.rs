//! Announce replies over UDP, HTTP and RPC, sent immediately or after a replica's acknowledgement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidings_cluster::rpc::TrackerReply;
use tidings_cluster::rpc::announces::{self, Write};
use tidings_cluster::{NodeId, NodeIndex};
use tidings_common::clock::Uptime;
use tidings_protocol::{AnnounceReply, Counts, Family, PeerList, Source, udp};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{
    BatchTimes, ErrorType, ReplySource, RequestTrace, SamplingReason, TraceContext, Transport, Wait,
};

use super::message::{AnnounceReplyTo, AnnounceRequest, RoutedReply};
use crate::net::outbox::{Outbox, OutboxWriter};
use crate::outcomes::{Outcomes, Tally, served_from};
use crate::partition::replication::{ConfirmedBy, OnAck};

/// Size of an RPC reply with 30 IPv4 peers.
const TYPICAL_REPLY_BYTES: usize = 200;

/// Transport-independent content of an announce reply.
#[derive(Clone, Copy)]
pub struct ReplyData<'a> {
    /// The swarm's counts.
    pub counts: Counts,
    /// Peers in the compact form of the announce's family.
    pub peers: &'a [u8],
    /// The same in the other family.
    pub other_peers: &'a [u8],
    /// The client should announce again soon, because it gets no live seeder.
    pub awaits_seeder: bool,
    /// The interval for UDP clients, in seconds, jitter included.
    pub interval: u32,
    /// For the router that has forwarded the announce.
    pub write: Write,
    /// Origin of the data, for tracing.
    pub from: ReplySource,
}

/// Writes the replies of a batch: UDP replies into an outbox, RPC replies into one message. Neither is sent before
/// [`ReplyWriter::finish`].
pub struct ReplyWriter<'a> {
    /// `None` if the batch has no UDP announces.
    pub udp: Option<OutboxWriter<'a>>,
    /// UDP replies written so far.
    pub tally: Tally,
    /// The last traced UDP reply, used as the exemplar.
    traced: Option<Exemplar>,
    part: Vec<u8>,
    /// Traces of the replies in `part`.
    #[expect(clippy::vec_box, reason = "traces are already boxed, and far larger than a reply")]
    part_traces: Vec<Box<RequestTrace>>,
}

struct Exemplar {
    family: Family,
    source: Source,
    trace: TraceContext,
}

impl<'a> ReplyWriter<'a> {
    /// Creates a writer, locking `outbox`.
    pub fn new(outbox: Option<&'a Outbox>) -> Self {
        let udp = outbox.map(Outbox::writer);
        Self { udp, tally: Tally::default(), traced: None, part: Vec::new(), part_traces: Vec::new() }
    }

    /// Reserves space for this many typical RPC replies.
    pub(crate) fn reserve_for_remote(&mut self, replies: usize) {
        self.part.reserve(replies * TYPICAL_REPLY_BYTES);
    }

    /// Sends the RPC reply, and queues UDP replies for the next outbox flush. Returns the current uptime if there were
    /// UDP replies.
    pub fn finish(self, remote: Option<&PartialReplies>, times: BatchTimes, outcomes: &Outcomes) -> Option<Uptime> {
        if let Some(writer) = self.udp {
            writer.finish();
        }
        let answered = if self.tally.is_empty() { None } else { Some(outcomes.now()) };
        if let Some(answered) = answered {
            let latency = answered.duration_since(times.received);
            outcomes.served_batch(&self.tally, latency);
            if let Some(Exemplar { family, source, trace }) = self.traced {
                outcomes.traced(Transport::Udp, family, source, latency, trace);
            }
        }
        if let Some(replies) = remote {
            // Read the clock before sending, so that the caller's span encloses this one.
            let end = outcomes.traces().now();
            replies.send(TrackerReply::Announces(self.part.into()));
            for trace in self.part_traces {
                trace.finish_at(end);
            }
        }
        answered
    }
}

impl AnnounceRequest {
    /// Writes the reply to this announce.
    pub fn answer(self, answer: &ReplyData<'_>, out: &mut ReplyWriter<'_>) {
        let Self { announce, source, reply_to, mut trace, .. } = self;
        let family = announce.peer.family();
        if let Some(trace) = trace.get() {
            let other_peers = answer.other_peers.len() / family.other().stride();
            trace.answered(answer.peers.len() / family.stride() + other_peers, answer.from);
            if source != Source::Owner {
                trace.answered_by_other_holder();
            }
        }
        match reply_to {
            AnnounceReplyTo::Udp(client) => {
                let Some(writer) = &mut out.udp else { return };
                writer.reply(client.socket, &client.endpoint, |out| {
                    udp::write_announce(out, client.transaction_id, answer.interval, &answer.counts);
                    out.extend_from_slice(answer.peers);
                });
                out.tally.add(&announce, source);
                if let Some(mut trace) = trace.take() {
                    trace.conclude(served_from(source));
                    out.traced = Some(Exemplar { family, source, trace: trace.context() });
                    writer.traced(trace);
                }
            }
            AnnounceReplyTo::Forwarded { index, version } => {
                let ReplyData { counts, peers, other_peers, awaits_seeder, write, .. } = *answer;
                let reply = announces::RoutedReply { index, write, counts, peers, other_peers, awaits_seeder };
                announces::push_reply(&mut out.part, &reply, version);
                out.part_traces.extend(trace.take());
            }
            AnnounceReplyTo::Channel(_, waiting) => {
                let peers = PeerList { family, compact: answer.peers.to_vec() };
                let ReplyData { counts, awaits_seeder, .. } = *answer;
                let other_peers = answer.other_peers.to_vec();
                let reply = AnnounceReply { counts, peers, other_peers, awaits_seeder, source };
                if let Err(mut unwanted) = waiting.send(RoutedReply { reply: Ok(reply), trace })
                    && let Some(mut trace) = unwanted.trace.take()
                {
                    trace.conclude(Reason::Timeout);
                    trace.finish_with(span::PROCESS);
                }
            }
            AnnounceReplyTo::Answered => {}
        }
    }
}

/// Traces the UDP announces of a slow batch, which an owner began at uptime `began` and has answered.
#[cold]
pub(super) fn trace_slow(requests: &mut [AnnounceRequest], times: BatchTimes, began: Uptime, outcomes: &Outcomes) {
    for request in requests.iter_mut().filter(|request| matches!(request.reply_to, AnnounceReplyTo::Udp(_))) {
        request.trace(SamplingReason::Slow, times, outcomes);
        let Some(mut trace) = request.trace.take() else { continue };
        let latency = outcomes.now().duration_since(times.received);
        outcomes.traced(Transport::Udp, request.announce.peer.family(), request.source, latency, trace.context());
        trace.steps().step_at(span::QUEUE, began);
        trace.conclude(served_from(request.source));
        trace.finish_with(span::PROCESS);
    }
}

/// The reply to a forwarded batch, to which several owners contribute. Dropping it before the last part fails the batch.
///
/// It is locked while sending, so that the part flagged as last is sent last.
pub struct PartialReplies(Mutex<Parts>);

struct Parts {
    left: usize,
    send: Box<dyn FnMut(TrackerReply, bool) + Send>,
}

impl PartialReplies {
    /// `send` gets each part, and whether it is the last.
    pub fn new(parts: usize, send: impl FnMut(TrackerReply, bool) + Send + 'static) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Parts { left: parts, send: Box::new(send) })))
    }

    /// Increases the number of expected parts.
    pub fn reserve(&self, more: usize) {
        self.0.lock().left += more;
    }

    /// Sends a part, completing the reply if it is the last.
    pub fn send(&self, part: TrackerReply) {
        let Parts { left, send } = &mut *self.0.lock();
        *left = left.saturating_sub(1);
        send(part, *left == 0);
    }
}

/// State needed to send deferred replies.
pub(super) struct ReplyContext {
    /// Outbox of the thread that received the announces.
    pub(super) outbox: Arc<Outbox>,
    pub(super) outcomes: Arc<Outcomes>,
    pub(super) times: BatchTimes,
    /// Uptime at which the owner began the batch.
    pub(super) began: Uptime,
    /// The node that must acknowledge, if the routes still have it.
    pub(super) replica: Option<NodeId>,
    /// Reply channel, if the batch was forwarded.
    pub(super) remote: Option<Arc<PartialReplies>>,
}

/// Replies of one batch that wait for the same replica.
pub(crate) struct PendingReplies {
    context: ReplyContext,
    requests: Vec<AnnounceRequest>,
    replies: Vec<StoredReply>,
}

struct StoredReply {
    counts: Counts,
    peers: Vec<u8>,
    other_peers: Vec<u8>,
    awaits_seeder: bool,
    interval: u32,
    write: Write,
    from: ReplySource,
}

impl PendingReplies {
    fn new(context: ReplyContext) -> Self {
        Self { context, requests: Vec::new(), replies: Vec::new() }
    }

    fn push(&mut self, request: AnnounceRequest, answer: &ReplyData<'_>) {
        self.requests.push(request);
        let ReplyData { counts, awaits_seeder, interval, write, from, .. } = *answer;
        let peers = answer.peers.to_vec();
        let other_peers = answer.other_peers.to_vec();
        self.replies.push(StoredReply { counts, peers, other_peers, awaits_seeder, interval, write, from });
    }

    /// Sends the replies, whether or not another node has their changes.
    fn release(mut self, confirmed: ConfirmedBy) {
        let replicated = confirmed != ConfirmedBy::Nobody;
        if let ConfirmedBy::StandIn(node) = confirmed {
            self.context.replica = Some(node);
        }
        let Self { context, requests, replies } = self;
        let ReplyContext { outbox, outcomes, times, began, replica, remote } = context;
        if !replicated {
            outcomes.unreplicated.fetch_add(requests.len() as u64, Relaxed);
        }
        let now = outcomes.traces().now();
        let sampling = if !replicated {
            Some(SamplingReason::Failed)
        } else if outcomes.traces().is_slow(times.received, now) {
            Some(SamplingReason::Slow)
        } else {
            None
        };
        let error = if replicated { None } else { Some(ErrorType::NotAcknowledged) };
        let mut out = ReplyWriter::new(Some(&outbox));
        for (mut request, reply) in requests.into_iter().zip(replies) {
            let StoredReply { counts, ref peers, ref other_peers, awaits_seeder, interval, write, from } = reply;
            if let Some(sampling) = sampling
                && !request.trace.is_traced()
                && let Some(trace) = request.trace(sampling, times, &outcomes)
            {
                trace.steps().step_at(span::QUEUE, began);
            }
            if let Some(trace) = request.trace.get() {
                let during = trace.steps().mark()..now;
                trace.waited(Wait {
                    name: span::ACKNOWLEDGE,
                    during,
                    node: replica.as_ref().map(NodeId::to_string),
                    error,
                });
            }
            let answer = ReplyData { counts, peers, other_peers, awaits_seeder, interval, write, from };
            request.answer(&answer, &mut out);
        }
        out.finish(remote.as_deref(), times, &outcomes);
    }
}

/// Replies deferred until a replica acknowledges (`cluster.ack = "replica"`), grouped by replica.
#[derive(Default)]
pub(crate) struct PendingAcks {
    by_replica: BTreeMap<NodeIndex, PendingReplies>,
}

impl PendingAcks {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_replica.is_empty()
    }

    /// Returns the number of replicas with pending replies.
    pub(crate) fn len(&self) -> usize {
        self.by_replica.len()
    }

    /// Defers a reply until `replica` acknowledges. `context` is called once per replica.
    pub(super) fn push(
        &mut self,
        replica: NodeIndex,
        request: AnnounceRequest,
        answer: &ReplyData<'_>,
        context: impl FnOnce() -> ReplyContext,
    ) {
        let pending = self.by_replica.entry(replica).or_insert_with(|| PendingReplies::new(context()));
        pending.push(request, answer);
    }

    /// Removes the replies pending on `replica`, and returns a callback that sends them.
    pub(crate) fn on_ack(&mut self, replica: NodeIndex) -> Option<OnAck> {
        let pending = self.by_replica.remove(&replica)?;
        Some(Box::new(move |confirmed| pending.release(confirmed)))
    }

    /// Sends all remaining replies, counting them as unreplicated.
    pub(crate) fn release(self) {
        for pending in self.by_replica.into_values() {
            pending.release(ConfirmedBy::Nobody);
        }
    }
}
