//! One request to one holder, for some of the announces of a [`Forwarding`].
//!
//! An attempt that is overdue or fails passes its announces to the next holder, and so does that one in turn.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidings_cluster::link::{Class, Completion, LinkError, VERSIONS};
use tidings_cluster::rpc::announces::{self, Forwarded, MIN_ANNOUNCE_BYTES, Write};
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_cluster::{NodeId, NodeIndex};
use tidings_common::clock::{Now, Uptime};
use tidings_protocol::{Event, Source};
use tidings_swarm::HlcTime;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{Bypass, ErrorType, ReplySource, RequestTrace, SamplingReason, TraceContext};

use super::budget::{Budget, allowance};
use super::forward::{Forwarding, Ticket};
use super::stale::SwarmReply;
use crate::partition::{AnnounceRequest, ReplyData, ReplyWriter, Route, Routes};

/// How often an announce gets a later time. More conflicts mean that its client announces concurrently.
const MAX_REWRITES: u8 = 2;

/// The destination of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Local,
    Remote(NodeIndex),
}

/// Why an attempt is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    First,
    /// The previous one is overdue.
    Hedge,
    /// The previous one has failed.
    Retry,
    /// The same holder has found the time of the previous one too early.
    Rewrite,
}

pub(super) struct Attempt {
    forwarding: Arc<Forwarding>,
    kind: Kind,
    /// The holders so far, this one last. Stored by ID, because a later attempt may use a newer routing table.
    tried: Vec<NodeId>,
    rewrites: u8,
    budget: Budget,
    /// Uptime from which later announces from this node may have overtaken these. Zero after the first holder.
    overdue_at: Uptime,
    /// Uptime at which it was sent.
    sent: Uptime,
    /// Indexed by position in the request; `None` once the holder has replied.
    entries: Vec<Option<Entry>>,
}

/// An announce for which an attempt awaits the reply.
struct Entry {
    ticket: Ticket,
    /// The next holder has been asked already.
    has_successor: bool,
    span: Option<TraceContext>,
}

/// Tickets by the destination of their next attempt.
type NextHops = BTreeMap<Target, Vec<Ticket>>;

impl Attempt {
    pub(super) fn first(forwarding: Arc<Forwarding>) -> Self {
        Self {
            budget: forwarding.budget(),
            forwarding,
            kind: Kind::First,
            tried: Vec::new(),
            rewrites: 0,
            overdue_at: Uptime::ZERO,
            sent: Uptime::ZERO,
            entries: Vec::new(),
        }
    }

    fn next(&self, kind: Kind) -> Self {
        let mut next = Self {
            forwarding: self.forwarding.clone(),
            kind,
            tried: self.tried.clone(),
            rewrites: self.rewrites,
            budget: self.budget,
            overdue_at: Uptime::ZERO,
            sent: Uptime::ZERO,
            entries: Vec::new(),
        };
        if kind == Kind::Rewrite {
            // The last holder is asked again.
            next.tried.pop();
            next.rewrites += 1;
            next.overdue_at = self.overdue_at;
        }
        next
    }

    pub(super) fn send(mut self, tickets: Vec<Ticket>, routes: &Routes, holder: Target) {
        let forwarding = self.forwarding.clone();
        let Forwarding { router, cluster, times, .. } = &*forwarding;
        self.sent = cluster.clock.uptime();
        let Target::Remote(node) = holder else {
            let mut announces = Vec::with_capacity(tickets.len());
            let spans = self.enter(tickets, cluster.id.clone(), |forwarded| announces.push(forwarded));
            router.apply_forwarded(announces, &spans, VERSIONS[1], move |part, last| self.reply(part, last));
            return;
        };
        let (Some(base), Some(remote)) = (self.budget.remaining(self.sent), routes.remote(node)) else {
            return forwarding.give_up(&tickets);
        };
        let link = &remote.link;
        let timeout = self.budget.attempt(base, allowance(link));
        if self.kind == Kind::First {
            self.overdue_at = times.received.saturating_add(link.hedge_delay());
        }
        let is_retry = self.kind == Kind::Retry;
        cluster.count_forwarded(routes, node, tickets.len(), is_retry);
        let mut packed = Vec::with_capacity(tickets.len() * (MIN_ANNOUNCE_BYTES + 1));
        let spans = self.enter(tickets, link.target().id.clone(), |forwarded| {
            announces::push_announce(&mut packed, &forwarded, link.version())
        });
        let request = TrackerRequest::Announces(packed.into());
        link.send_traced(Class::Request, &request, &spans, timeout, Box::new(self));
    }

    /// Passes each announce that is still unanswered to `add`. Returns the spans of the traced ones, by position.
    fn enter(
        &mut self,
        tickets: Vec<Ticket>,
        holder: NodeId,
        mut add: impl FnMut(Forwarded),
    ) -> Vec<(u16, TraceContext)> {
        let mut spans = Vec::new();
        let mut slots = self.forwarding.slots.lock();
        self.entries.reserve_exact(tickets.len());
        for ticket in tickets {
            let slot = &mut slots[ticket.slot];
            let Some(request) = &mut slot.request else { continue };
            let user = request.user.as_ref().map(|user| user.client);
            add(Forwarded { announce: request.announce, time: slot.time, user });
            let mut span = None;
            if let Some(trace) = request.trace.get() {
                let call = trace.begin_call(span::CALL_ANNOUNCES, holder.to_string());
                spans.push((self.entries.len() as u16, call));
                span = Some(call);
            }
            self.entries.push(Some(Entry { ticket, has_successor: false, span }));
        }
        self.tried.push(holder);
        spans
    }

    fn is_here(&self) -> bool {
        self.tried.last() == Some(&self.forwarding.cluster.id)
    }

    /// Returns the next holder of an announce, and its role.
    fn next_holder(&self, request: &AnnounceRequest, routes: &Routes) -> Option<(Target, Source)> {
        let Forwarding { router, cluster, .. } = &*self.forwarding;
        match routes.next(router.owners.partition(request.hash), &self.tried) {
            // A node that is alone is always its own next holder.
            Route::Here(_) if self.tried.contains(&cluster.id) => None,
            Route::Here(source) => Some((Target::Local, source)),
            Route::Node(node, _, source) => Some((Target::Remote(node), source)),
            Route::NoHolder => None,
        }
    }

    /// Returns the trace of an announce, and the span of this attempt in it. With `sampling`, an announce may get a trace.
    #[inline]
    fn span<'a>(
        &self,
        entry: &mut Entry,
        request: &'a mut AnnounceRequest,
        sampling: Option<SamplingReason>,
    ) -> Option<(&'a mut RequestTrace, TraceContext)> {
        let trace = match sampling {
            Some(sampling) => request.trace(sampling, self.forwarding.times, &self.forwarding.router.outcomes)?,
            None => request.trace.get()?,
        };
        let holder = self.tried.last()?;
        let begin = || trace.begin_call_at(span::CALL_ANNOUNCES, holder.to_string(), self.sent);
        let span = *entry.span.get_or_insert_with(begin);
        Some((trace, span))
    }

    /// Relays one part of the holder's reply to the clients that are still waiting.
    fn answer(&mut self, bytes: &[u8]) {
        let Forwarding { router, cluster, outbox, times, slots } = &*self.forwarding;
        let now = cluster.clock.now();
        let sampling =
            if cluster.traces.is_slow(times.received, now.uptime) { Some(SamplingReason::Slow) } else { None };
        let intervals = cluster.emergency.intervals(now.uptime);
        let from = if self.is_here() { ReplySource::Local } else { ReplySource::Remote };
        let mut to_cache = Vec::with_capacity(self.entries.len());
        let mut applied = Vec::new();
        let mut to_rewrite = Vec::new();
        let mut slots = slots.lock();
        let mut out = ReplyWriter::new(outbox.as_deref());
        for reply in announces::replies(bytes).map_while(Result::ok) {
            let announces::RoutedReply { index, write, counts, peers, other_peers, awaits_seeder } = reply;
            let Some(mut entry) = self.entries.get_mut(usize::from(index)).and_then(Option::take) else { continue };
            let slot = &mut slots[entry.ticket.slot];
            let Some(mut request) = slot.request.take() else { continue };
            if let Write::Superseded(known) = write
                && self.should_rewrite(request.announce.event, slot.time, known, now)
            {
                if let Some((trace, span)) = self.span(&mut entry, &mut request, None) {
                    trace.fail_call(span, ErrorType::Superseded);
                }
                slot.time = slot.time.max(known.next());
                slot.request = Some(request);
                to_rewrite.push(entry.ticket);
                continue;
            }

            if let Some((trace, span)) = self.span(&mut entry, &mut request, sampling) {
                trace.win_call(span);
            }
            if slot.is_hedged {
                let has_hedge_won = self.tried.len() > 1;
                cluster.count_hedge(has_hedge_won);
            }
            if cluster.sink.is_some() {
                applied.push(request.applied(slot.time, write.stamp(), counts, now));
            }
            if from == ReplySource::Remote {
                let peer = request.announce.peer;
                let audience = router.local_networks.audience(peer.ip());
                to_cache.push(SwarmReply { hash: request.hash, family: peer.family(), audience, counts, peers });
            }
            request.source = entry.ticket.source;
            let interval = request.choose_interval(intervals, awaits_seeder, rand::random());
            request.answer(&ReplyData { counts, peers, other_peers, awaits_seeder, interval, write, from }, &mut out);
        }
        drop(slots);
        if let Some(writer) = &mut out.udp {
            writer.promise_flush();
        }
        out.finish(None, *times, &router.outcomes);
        cluster.stale.put(to_cache, now.uptime);
        if let Some(outbox) = outbox {
            outbox.flush();
        }
        if let Some(sink) = &cluster.sink {
            sink.append(&mut applied);
        }
        if !to_rewrite.is_empty() {
            self.rewrite(to_rewrite);
        }
    }

    /// Whether an announce with `time` is newer than a record with the time `known`, although the clocks deny it.
    ///
    /// Its client is still waiting, so the record normally stems from an earlier announce. But a client that does not
    /// wait may have sent a later one, and then `known` lies between the arrival of this one and now.
    fn should_rewrite(&self, event: Event, time: HlcTime, known: HlcTime, now: Now) -> bool {
        let clock = &self.forwarding.cluster.announce_clock;
        let may_be_overtaken = if now.uptime >= self.overdue_at {
            time < known && clock.has_passed(known, now.wall_millis)
        } else {
            // Only one from another node can have been faster. A clock error looks the same, and must not cost a stop.
            event != Event::Stopped && time.millis() < known.millis() && known.millis() <= now.wall_millis
        };
        !may_be_overtaken && self.rewrites < MAX_REWRITES && self.budget.remaining(now.uptime).is_some()
    }

    /// Sends announces to the same holder again, with their new times.
    #[cold]
    fn rewrite(&self, tickets: Vec<Ticket>) {
        let routes = self.forwarding.cluster.routes.load();
        let node = self.tried.last().and_then(|holder| routes.table.index_of(holder));
        let holder = if self.is_here() { Some(Target::Local) } else { node.map(Target::Remote) };
        match holder {
            Some(holder) => self.next(Kind::Rewrite).send(tickets, &routes, holder),
            None => self.forwarding.give_up(&tickets),
        }
    }

    /// Passes the announces that `error` has left unanswered to their next holders, unless a hedge has done so.
    fn retry(&mut self, error: ErrorType) {
        let entries = std::mem::take(&mut self.entries);
        if entries.iter().all(Option::is_none) {
            return;
        }
        let routes = self.forwarding.cluster.routes.load();
        let mut hops = NextHops::new();
        let mut returned = Vec::new();
        let mut slots = self.forwarding.slots.lock();
        for mut entry in entries.into_iter().flatten() {
            let Some(request) = &mut slots[entry.ticket.slot].request else { continue };
            if let Some((trace, span)) = self.span(&mut entry, request, Some(SamplingReason::Failed)) {
                trace.fail_call(span, error);
                if entry.ticket.source == Source::Owner {
                    trace.bypass = Some(Bypass::Failed);
                }
            }
            let next = if entry.has_successor { None } else { self.next_holder(request, &routes) };
            match next {
                Some((holder, source)) => hops.entry(holder).or_default().push(Ticket { source, ..entry.ticket }),
                None => returned.push(entry.ticket),
            }
        }
        drop(slots);
        for (holder, tickets) in hops {
            self.next(Kind::Retry).send(tickets, &routes, holder);
        }
        self.forwarding.give_up(&returned);
    }
}

impl Completion for Attempt {
    type Reply = TrackerReply;

    fn reply(&mut self, reply: TrackerReply, last: bool) {
        if let TrackerReply::Announces(bytes) = &reply {
            self.answer(bytes);
        }
        if last {
            self.retry(ErrorType::MissingReply);
        }
    }

    /// Asks the next holders too, as far as the budget allows.
    fn overdue(&mut self) {
        let cluster = &self.forwarding.cluster;
        let routes = cluster.routes.load();
        let mut hops = NextHops::new();
        let mut entries = std::mem::take(&mut self.entries);
        let mut slots = self.forwarding.slots.lock();
        for entry in entries.iter_mut().flatten() {
            let slot = &mut slots[entry.ticket.slot];
            let Some(request) = &mut slot.request else { continue };
            let Some((holder, source)) = self.next_holder(request, &routes) else { continue };
            if !cluster.may_hedge() {
                continue;
            }
            // Starts a trace, in which this attempt stays open.
            if let Some((trace, _)) = self.span(entry, request, Some(SamplingReason::Slow))
                && entry.ticket.source == Source::Owner
            {
                trace.bypass = Some(Bypass::Overdue);
            }
            entry.has_successor = true;
            slot.is_hedged = true;
            slot.tickets += 1;
            hops.entry(holder).or_default().push(Ticket { source, ..entry.ticket });
        }
        drop(slots);
        self.entries = entries;
        for (holder, tickets) in hops {
            self.next(Kind::Hedge).send(tickets, &routes, holder);
        }
    }

    fn failed(mut self: Box<Self>, error: LinkError) {
        self.retry(ErrorType::Other(error.kind()));
    }
}

/// An owner of this node that crashes drops the attempts that it has.
impl Drop for Attempt {
    fn drop(&mut self) {
        self.retry(ErrorType::Lost);
    }
}
