//! A batch of announces that this node forwards, and answers once each, however many holders it asks.
//!
//! Invariants:
//! * An announce stays in its slot until it is answered. Whoever takes it replies and writes its event.
//! * Each [`Ticket`] is counted in its slot. It passes from one [`Attempt`] to the next, and a hedge gets another. When
//!   the last is returned without a reply, the announce is answered from stale data.
//! * All attempts carry the same time, so a duplicate is the same record, and loses to the peer's later announces.
//! * No attempt starts while the slots are locked, because it may fail at once.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidings_cluster::NodeIndex;
use tidings_common::clock::Uptime;
use tidings_protocol::{Announce, Audience, Source, is_private_peer};
use tidings_swarm::HlcTime;
use tidings_telemetry::trace::{BatchTimes, ErrorType, SamplingReason};

use super::attempt::{Attempt, Target};
use super::budget::Budget;
use super::{ClusterRouting, Router};
use crate::net::outbox::Outbox;
use crate::partition::{AnnounceRequest, CachedReply, Routes};

/// An in-flight batch of forwarded announces.
pub(super) struct Forwarding {
    pub(super) router: Router,
    pub(super) cluster: Arc<ClusterRouting>,
    /// `None` if the batch has no UDP announces.
    pub(super) outbox: Option<Arc<Outbox>>,
    pub(super) times: BatchTimes,
    pub(super) slots: Mutex<Vec<Slot>>,
}

/// One announce of a batch.
pub(super) struct Slot {
    /// `None` once answered.
    pub(super) request: Option<AnnounceRequest>,
    pub(super) time: HlcTime,
    pub(super) tickets: u16,
    pub(super) is_hedged: bool,
}

/// The duty to get a reply for a slot.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    pub(super) slot: usize,
    /// The role of the holder that is asked.
    pub(super) source: Source,
}

impl Forwarding {
    /// Returns `None` on a standalone node.
    pub(super) fn new(router: &Router, outbox: Option<Arc<Outbox>>, times: BatchTimes) -> Option<Self> {
        let cluster = router.cluster.clone()?;
        Some(Self { router: router.clone(), cluster, outbox, times, slots: Mutex::default() })
    }

    /// Returns the time budget of the first attempt.
    pub(super) fn budget(&self) -> Budget {
        Budget::new(self.cluster.request_timeout, self.cluster.clock.uptime())
    }

    /// Sends announces to the remote node that was chosen for them.
    pub(super) fn send(mut self, requests: Vec<AnnounceRequest>, routes: &Routes, node: NodeIndex) {
        self.cluster.hedges.earn(requests.len());
        let ticket = |(slot, request): (usize, &AnnounceRequest)| Ticket { slot, source: request.source };
        let tickets = requests.iter().enumerate().map(ticket).collect();
        let times = self.cluster.issue_times(requests.len(), self.times.received);
        let slot = |(request, time)| Slot { request: Some(request), time, tickets: 1, is_hedged: false };
        *self.slots.get_mut() = requests.into_iter().zip(times).map(slot).collect();
        Attempt::first(Arc::new(self)).send(tickets, routes, Target::Remote(node));
    }

    /// Takes back tickets for which no holder is left to ask.
    pub(super) fn give_up(&self, tickets: &[Ticket]) {
        let mut unanswered = Vec::new();
        let mut slots = self.slots.lock();
        for ticket in tickets {
            let slot = &mut slots[ticket.slot];
            slot.tickets -= 1;
            if let Some(request) = slot.request.take_if(|_| slot.tickets == 0) {
                // A holder may have applied it without replying.
                unanswered.push(AnnounceRequest { time: Some(slot.time), ..request });
            }
        }
        drop(slots);
        if !unanswered.is_empty() {
            self.answer_stale(unanswered);
        }
    }

    /// Fallback when no holder is reachable in time: a local owner stores the announces until the holders return, and
    /// then replies from the stale cache or its store.
    pub(super) fn answer_stale(&self, requests: Vec<AnnounceRequest>) {
        let now = self.cluster.clock.uptime();
        let mut here = Vec::with_capacity(requests.len());
        for mut request in requests {
            self.cluster.metrics.last_resort.fetch_add(1, Relaxed);
            request.source = Source::Stale;
            if !self.is_unclaimed(&request)
                && let Some(trace) = request.trace(SamplingReason::Failed, self.times, &self.router.outcomes)
            {
                trace.fail(ErrorType::NoHolder);
            }
            let cached = self.cached_reply(&request, now);
            here.push((request, cached));
        }
        self.router.send_to_owners(here, self.times);
    }

    /// Whether all nodes run, and none holds the partition yet. That is how a cluster starts, and no failure.
    fn is_unclaimed(&self, request: &AnnounceRequest) -> bool {
        let table = &self.cluster.routes.load().table;
        table.candidates(self.router.owners.partition(request.hash)).is_empty()
            && table.nodes().iter().all(|node| node.alive && !node.is_stopping)
    }

    fn cached_reply(&self, request: &AnnounceRequest, now: Uptime) -> Option<CachedReply> {
        // A stopping node no longer holds its partitions, but its copies are better than any earlier reply.
        let table = &self.cluster.routes.load().table;
        if table.is_stopping() && table.is_assigned_here(self.router.owners.partition(request.hash)) {
            return None;
        }
        let Announce { peer, num_want, .. } = request.announce;
        let family = peer.family();
        let audience = self.router.local_networks.audience(peer.ip());
        let (counts, peers) = self.cluster.stale.get(request.hash, family, audience, num_want, now)?;
        // The cached reply may have been for a local client, and so may have private addresses.
        let external = self.router.local_networks.external().get(family).filter(|_| audience != Audience::Local);
        let usable = |peer: &[u8]| match external {
            _ if audience.reaches(peer) => Some(peer.to_vec()),
            Some(IpAddr::V4(ip)) if is_private_peer(peer) => Some([&ip.octets(), &peer[4..]].concat()),
            Some(IpAddr::V6(ip)) if is_private_peer(peer) => Some([&ip.octets(), &peer[16..]].concat()),
            _ => None,
        };
        Some(CachedReply { counts, peers: peers.chunks(family.stride()).filter_map(usable).flatten().collect() })
    }
}
