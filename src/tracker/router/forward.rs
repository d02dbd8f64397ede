//! Forwards announces to remote nodes, one RPC per batch, and relays replies as they arrive.
//!
//! Failed or timed-out announces are retried on the next holder, and finally answered from stale local data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_cluster::link::{Class, Completion, LinkError};
use tidings_cluster::rpc::{TrackerReply, TrackerRequest, announces};
use tidings_cluster::{NodeId, NodeIndex};
use tidings_protocol::{Audience, Source};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{BatchTimes, ErrorType, ReplySource, Tail, Wait};

use super::budget::{Budget, allowance};
use super::stale::SwarmReply;
use super::{ClusterRouting, Router};
use crate::access::Freshness;
use crate::net::outbox::Outbox;
use crate::outcomes::TraceSlot;
use crate::partition::{AnnounceReplyTo, AnnounceRequest, ReplyData, ReplyWriter, Route, Routes};

/// An in-flight batch of forwarded announces.
pub(super) struct Forwarding {
    router: Router,
    cluster: Arc<ClusterRouting>,
    /// Indexed by position in the RPC request; `None` once answered.
    requests: Vec<Option<AnnounceRequest>>,
    /// `None` if the batch has no UDP announces.
    outbox: Option<Arc<Outbox>>,
    times: BatchTimes,
    budget: Budget,
    /// Nodes already tried. Stored by ID, because a retry may use a newer routing table.
    tried: Vec<NodeId>,
    /// Uptime at which the current attempt began.
    sent: Duration,
}

impl Forwarding {
    /// Returns `None` on a standalone node.
    pub(super) fn new(
        router: &Router,
        requests: Vec<AnnounceRequest>,
        outbox: Option<Arc<Outbox>>,
        times: BatchTimes,
    ) -> Option<Self> {
        let cluster = router.cluster.clone()?;
        let requests = requests.into_iter().map(Some).collect();
        let budget = Budget::new(cluster.request_timeout, times.received);
        let sent = times.dispatched;
        Some(Self { router: router.clone(), cluster, requests, outbox, times, budget, tried: Vec::new(), sent })
    }

    /// Creates the retry of a subset of this batch.
    fn continued(&self, requests: Vec<AnnounceRequest>) -> Self {
        Self {
            router: self.router.clone(),
            cluster: self.cluster.clone(),
            requests: requests.into_iter().map(Some).collect(),
            outbox: self.outbox.clone(),
            times: self.times,
            budget: self.budget,
            tried: self.tried.clone(),
            sent: self.sent,
        }
    }

    pub(super) fn send(mut self, routes: &Routes, node: NodeIndex) {
        // Read the clock once: an earlier pause exhausts the time budget, and the receiver detects a later pause.
        let now = self.cluster.clock.uptime();
        let (Some(base), Some(remote)) = (self.budget.remaining(now), routes.remote(node)) else {
            return self.answer_stale();
        };
        let timeout = self.budget.attempt(base, allowance(&remote.link));
        self.cluster.count_forwarded(routes, node, self.requests.len(), !self.tried.is_empty());
        self.tried.push(remote.link.target().id.clone());
        self.sent = now;

        let mut packed = announces::begin(self.cluster.sent(self.times.received, now), self.requests.len());
        let mut spans = Vec::new();
        for (index, request) in self.requests.iter_mut().flatten().enumerate() {
            announces::push_announce(&mut packed, &request.announce, request.user.as_deref());
            if let Some(trace) = request.trace.get() {
                let context = trace.begin_call(span::CALL_ANNOUNCES, remote.link.target().id.to_string());
                spans.push((index as u16, context));
            }
        }
        let request = TrackerRequest::Announces(packed.into());
        remote.link.send_traced(Class::Request, &request, &spans, timeout, Box::new(self));
    }

    /// Retries the announces left unanswered by `error` on the next holders of their partitions.
    fn try_next(&mut self, error: ErrorType) {
        let mut left: Vec<AnnounceRequest> = self.requests.drain(..).flatten().collect();
        if left.is_empty() {
            return;
        }
        for request in &mut left {
            self.end_attempt(request, Some(Tail::Failed), Some(error));
        }
        let routes = self.cluster.routes.load();
        let NextHops { by_node, here, no_holder } = NextHops::choose(&self.router, &routes, left, &self.tried);
        self.router.send_to_owners(here, self.times, &self.budget);
        for (node, requests) in by_node {
            self.continued(requests).send(&routes, node);
        }
        if !no_holder.is_empty() {
            self.continued(no_holder).answer_stale();
        }
    }

    /// Fallback when no holder is reachable in time: replies from the stale cache or the local store, and stores the
    /// announces locally until the holders return.
    pub(super) fn answer_stale(mut self) {
        let now = self.cluster.clock.uptime();
        // This node was paused. The client has retried elsewhere, and may have sent newer announces there.
        if now.saturating_sub(self.times.received) > self.router.max_age() + self.budget.extension() {
            for request in self.requests.drain(..).flatten() {
                request.shed(Reason::Late, self.times, &self.router.outcomes);
            }
            return;
        }
        let requests: Vec<AnnounceRequest> = self.requests.drain(..).flatten().collect();
        let intervals = self.cluster.emergency.intervals(now);
        let mut out = ReplyWriter::new(self.outbox.as_deref());
        let mut here = Vec::with_capacity(requests.len());
        for mut request in requests {
            self.cluster.metrics.last_resort.fetch_add(1, Relaxed);
            request.source = Source::Stale;
            if let Some(trace) = request.trace(Tail::Failed, self.times, &self.router.outcomes) {
                trace.fail(ErrorType::NoHolder);
            }

            let AnnounceRequest { announce, hash, .. } = request;
            let family = announce.peer.family();
            let audience = self.router.local_networks.audience(announce.peer.ip());
            let stale = self.cluster.stale.get(hash, family, audience, announce.num_want, now);
            let Some((counts, mut peers)) = stale else {
                here.push(request);
                continue;
            };
            // The cached reply may have been for a local client.
            if audience == Audience::Internet {
                peers = self.router.local_networks.external().for_internet(&peers, family, announce.num_want.into());
            }
            let interval = intervals.choose(Freshness::of(true, &announce, &peers), rand::random());
            let user = request.user.take();
            request.answer(&ReplyData { counts, peers: &peers, interval, from: ReplySource::Cache }, &mut out);
            let reply_to = AnnounceReplyTo::Answered;
            here.push(AnnounceRequest {
                announce,
                hash,
                source: Source::Stale,
                reply_to,
                trace: TraceSlot::Missed,
                user,
            });
        }
        out.finish(None, self.times, &self.router.outcomes);
        self.router.send_to_owners(here, self.times, &self.budget);
    }

    /// Relays one part of the remote node's reply to the clients.
    fn answer(&mut self, bytes: &[u8]) {
        let now = self.cluster.clock.uptime();
        let tail = self.cluster.traces.is_slow(self.times.received, now).then_some(Tail::Slow);
        let intervals = self.cluster.emergency.intervals(now);
        let mut out = ReplyWriter::new(self.outbox.as_deref());
        let mut to_cache = Vec::with_capacity(self.requests.len());
        for reply in announces::replies(bytes).map_while(Result::ok) {
            let Some(mut request) = self.requests.get_mut(usize::from(reply.index)).and_then(Option::take) else {
                continue;
            };
            self.end_attempt(&mut request, tail, None);
            let family = request.announce.peer.family();
            let audience = self.router.local_networks.audience(request.announce.peer.ip());
            to_cache.push(SwarmReply {
                hash: request.hash,
                family,
                audience,
                counts: reply.counts,
                peers: reply.peers,
            });
            let interval = intervals.choose(Freshness::Fresh, rand::random());
            let from = ReplySource::Remote;
            request.answer(&ReplyData { counts: reply.counts, peers: reply.peers, interval, from }, &mut out);
        }
        if let Some(writer) = &mut out.udp {
            writer.promise_flush();
        }
        out.finish(None, self.times, &self.router.outcomes);
        self.cluster.stale.put(to_cache, now);
        if let Some(outbox) = &self.outbox {
            outbox.flush();
        }
    }

    /// Ends the span of the current attempt. With `tail`, an announce without a trace may get one, which shows it too.
    #[inline]
    fn end_attempt(&self, request: &mut AnnounceRequest, tail: Option<Tail>, error: Option<ErrorType>) {
        if let Some(trace) = request.trace.get() {
            trace.end_call(error);
        } else if let Some(tail) = tail
            && let Some(trace) = request.trace(tail, self.times, &self.router.outcomes)
        {
            let during = self.sent..self.cluster.clock.uptime();
            let node = self.tried.last().map(NodeId::to_string);
            trace.waited(Wait { name: span::CALL_ANNOUNCES, during, node, error });
        }
    }
}

/// Announces grouped by the destination of their next attempt.
#[derive(Default)]
struct NextHops {
    by_node: BTreeMap<NodeIndex, Vec<AnnounceRequest>>,
    here: Vec<AnnounceRequest>,
    no_holder: Vec<AnnounceRequest>,
}

impl NextHops {
    /// Routes each announce to the next holder that is not in `tried`.
    fn choose(
        router: &Router,
        routes: &Routes,
        requests: impl IntoIterator<Item = AnnounceRequest>,
        tried: &[NodeId],
    ) -> Self {
        let mut hops = Self::default();
        for mut request in requests {
            match routes.next(router.owners.partition(request.hash), tried) {
                Route::Here(source) => {
                    request.source = source;
                    hops.here.push(request);
                }
                Route::Node(node, _, source) => {
                    request.source = source;
                    hops.by_node.entry(node).or_default().push(request);
                }
                Route::NoHolder => hops.no_holder.push(request),
            }
        }
        hops
    }
}

impl Completion for Forwarding {
    type Reply = TrackerReply;

    fn reply(&mut self, reply: TrackerReply, last: bool) {
        if let TrackerReply::Announces(bytes) = &reply {
            self.answer(bytes);
        }
        if last {
            self.try_next(ErrorType::MissingReply);
        }
    }

    fn failed(mut self: Box<Self>, error: LinkError) {
        self.try_next(ErrorType::Other(error.kind()));
    }
}
