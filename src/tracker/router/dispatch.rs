//! Dispatches announces from frontends to local owners and remote nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::Guard;
use tidings_cluster::NodeIndex;
use tidings_protocol::private::UserAnnounce;
use tidings_protocol::{Announce, Source};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{BatchTimes, Caller};
use tokio::sync::oneshot;

use super::budget::{MAX_TIMEOUTS, max_extension};
use super::{OWNER_TIMEOUT, Route, Router, Routes, Unavailable, receive};
use crate::net::outbox::Outbox;
use crate::outcomes::TraceSlot;
use crate::partition::{
    AnnounceBatch, AnnounceReplyTo, AnnounceRequest, CachedReply, OwnerHandle, OwnerIndex, OwnerMessage, RoutedReply,
};

/// Owners and routes, loaded once per batch.
pub struct RoutingSnapshot<'a> {
    router: &'a Router,
    owners: Guard<Arc<Vec<OwnerHandle>>>,
    routes: Option<Guard<Arc<Routes>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    /// An owner actor on this node.
    Local(OwnerIndex),
    /// Another node.
    Remote(NodeIndex),
    /// No holder of the partition is reachable.
    NoHolder,
}

/// A batch of announces, grouped by destination.
#[derive(Default)]
pub(crate) struct RoutedBatch {
    by_owner: Vec<Vec<AnnounceRequest>>,
    by_node: Vec<Vec<AnnounceRequest>>,
    no_holder: Vec<AnnounceRequest>,
}

impl RoutingSnapshot<'_> {
    /// Whether this node owns every partition, and so forwards no announce.
    pub(crate) fn serves_all(&self) -> bool {
        self.routes.as_ref().is_none_or(|routes| routes.serves_all)
    }

    fn route(&self, hash: u64) -> (Destination, Source) {
        let partition = self.router.owners.partition(hash);
        let owner = || Destination::Local(self.router.owners.owner_of(partition, self.owners.len()));
        let Some(routes) = &self.routes else { return (owner(), Source::Primary) };
        match routes.next(partition, &[]) {
            Route::Here(source) => (owner(), source),
            Route::Node(node, _, source) => (Destination::Remote(node), source),
            Route::NoHolder => (Destination::NoHolder, Source::Stale),
        }
    }
}

impl RoutedBatch {
    /// Routes an announce and sets its `source` accordingly.
    #[inline]
    pub(crate) fn push(&mut self, mut request: AnnounceRequest, snapshot: &RoutingSnapshot<'_>) {
        let (destination, source) = snapshot.route(request.hash);
        request.source = source;
        let list = match destination {
            Destination::Local(owner) => list_at(&mut self.by_owner, owner.0),
            Destination::Remote(node) => list_at(&mut self.by_node, node.index()),
            Destination::NoHolder => &mut self.no_holder,
        };
        list.push(request);
    }

    /// Sends every announce to its destination.
    ///
    /// Forwarded announces reply through `outbox`; local owners use their own thread's outbox.
    pub(crate) fn dispatch(&mut self, snapshot: &RoutingSnapshot<'_>, outbox: &Arc<Outbox>, times: BatchTimes) {
        let router = snapshot.router;
        for (at, list) in self.by_owner.iter_mut().enumerate() {
            if !list.is_empty() {
                router.send_to_owner(snapshot.owners.get(at), take(list), times);
            }
        }
        let Some(routes) = &snapshot.routes else { return };
        for (node, list) in routes.table.indexes().zip(&mut self.by_node) {
            if !list.is_empty() {
                router.forward(take(list), routes, node, Some(outbox.clone()), times);
            }
        }
        if !self.no_holder.is_empty() {
            router.answer_stale(std::mem::take(&mut self.no_holder), times);
        }
    }
}

fn list_at(lists: &mut Vec<Vec<AnnounceRequest>>, at: usize) -> &mut Vec<AnnounceRequest> {
    if lists.len() <= at {
        lists.resize_with(at + 1, Vec::new);
    }
    &mut lists[at]
}

/// Takes a list and preallocates the same length for the next batch. Regrowing it costs a busy node 1 % of its CPU.
fn take(list: &mut Vec<AnnounceRequest>) -> Vec<AnnounceRequest> {
    let next = Vec::with_capacity(list.len());
    std::mem::replace(list, next)
}

impl Router {
    pub fn snapshot(&self) -> RoutingSnapshot<'_> {
        RoutingSnapshot { router: self, owners: self.owners.load(), routes: self.routes() }
    }

    /// Applies an announce on the local or remote owner, and returns the reply with the trace. The caller records the
    /// outcome after writing the response.
    pub(crate) async fn announce_traced(
        &self,
        announce: Announce,
        caller: Caller,
        user: Option<Box<UserAnnounce>>,
        mut trace: TraceSlot,
        times: BatchTimes,
    ) -> RoutedReply {
        let hash = self.owners.hash(&announce.info_hash);
        let (reply, mut receiver) = oneshot::channel();
        let was_traced = trace.is_traced();
        let timeout = {
            let snapshot = self.snapshot();
            let (destination, source) = snapshot.route(hash);
            if let Some(trace) = trace.get() {
                trace.steps().step(span::ROUTE);
            }
            let reply_to = AnnounceReplyTo::Channel(caller, reply);
            let request = AnnounceRequest { announce, hash, source, time: None, reply_to, trace, user };
            self.dispatch_one(&snapshot, destination, request, times)
        };
        let mut received = receive(&mut receiver, timeout).await;
        if received.is_err() && timeout > OWNER_TIMEOUT {
            // It was forwarded, and a retry may have gone to a distant node that has only just become a holder.
            let extension = self.routes().map(|routes| max_extension(&routes, self.owners.partition(hash)));
            received = receive(&mut receiver, extension.unwrap_or_default()).await;
        }
        let mut routed = received.unwrap_or_else(|Unavailable| {
            let has_timed_out = self.clock.uptime().duration_since(times.received) >= timeout;
            let reason = if has_timed_out { Reason::Timeout } else { Reason::Lost };
            // An existing trace is still with the announce, and ends with it.
            let trace = if was_traced { TraceSlot::Missed } else { TraceSlot::Unsampled };
            RoutedReply { reply: Err(reason), trace }
        });
        if let Some(trace) = routed.trace.get() {
            trace.steps().restart();
        }
        routed
    }

    /// Sends a single announce on its way, and returns how long its reply may take.
    fn dispatch_one(
        &self,
        snapshot: &RoutingSnapshot<'_>,
        destination: Destination,
        request: AnnounceRequest,
        times: BatchTimes,
    ) -> Duration {
        if let Destination::Local(owner) = destination {
            self.send_to_owner(snapshot.owners.get(owner.0), vec![request], times);
            return OWNER_TIMEOUT;
        }
        let partition = self.owners.partition(request.hash);
        // A standalone node has only local destinations.
        let Some(routes) = &snapshot.routes else { return Duration::ZERO };
        let Some(request_timeout) = self.cluster.as_ref().map(|it| it.request_timeout) else { return Duration::ZERO };
        match destination {
            Destination::Remote(node) => self.forward(vec![request], routes, node, None, times),
            _ => self.answer_stale(vec![request], times),
        }
        // The last attempt may fall back to a local owner.
        request_timeout * MAX_TIMEOUTS + max_extension(routes, partition) + OWNER_TIMEOUT
    }

    /// Sends announces that could not be forwarded to local owners.
    pub(super) fn send_to_owners(&self, requests: Vec<(AnnounceRequest, Option<CachedReply>)>, times: BatchTimes) {
        for (owner, group) in self.owners.group_by_owner(requests, |(request, _)| request.hash) {
            let (requests, cached) = group.into_iter().unzip();
            let outcomes = self.outcomes.clone();
            self.send_batch(Some(&owner), AnnounceBatch { requests, cached, times, forwarded: None, outcomes });
        }
    }

    fn send_to_owner(&self, owner: Option<&OwnerHandle>, requests: Vec<AnnounceRequest>, times: BatchTimes) {
        let outcomes = self.outcomes.clone();
        self.send_batch(owner, AnnounceBatch { requests, cached: Vec::new(), times, forwarded: None, outcomes });
    }

    fn send_batch(&self, owner: Option<&OwnerHandle>, batch: AnnounceBatch) {
        let Some(owner) = owner else {
            self.owners.shed.fetch_add(batch.requests.len() as u64, Relaxed);
            return batch.shed(Reason::Overloaded);
        };
        // An owner that refuses the batch sheds it.
        let _ = self.send(owner, OwnerMessage::Announces(batch));
    }
}

#[cfg(any(test, feature = "test-util"))]
impl Router {
    /// Applies an announce on the local or remote owner, and returns the reply. Records no outcome.
    ///
    /// # Errors
    /// [`Unavailable`] if the local owner is overloaded or times out, and no other node replies.
    pub async fn announce(&self, announce: Announce) -> Result<tidings_protocol::AnnounceReply, Unavailable> {
        self.announce_received_at(announce, self.clock.uptime()).await
    }

    /// Like [`Router::announce`], for an announce that has reached this node at the uptime `received`.
    ///
    /// # Errors
    /// The same.
    pub async fn announce_received_at(
        &self,
        announce: Announce,
        received: tidings_common::clock::Uptime,
    ) -> Result<tidings_protocol::AnnounceReply, Unavailable> {
        let caller = Caller::udp(announce.peer.ip());
        let times = BatchTimes::at(received);
        let routed = self.announce_traced(announce, caller, None, TraceSlot::Missed, times).await;
        routed.reply.map_err(|_| Unavailable)
    }
}
