//! The request of one attempt. It reports what becomes of it to the [`Attempts`](super::attempt::Attempts) of its batch,
//! relays the replies to the clients, and records the spans.

use std::sync::Arc;

use tidings_cluster::NodeId;
use tidings_cluster::link::{Completion, Link, LinkError};
use tidings_cluster::rpc::TrackerReply;
use tidings_cluster::rpc::announces::{self, RoutedReply};
use tidings_common::clock::Uptime;
use tidings_protocol::Source;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{Bypass, ErrorType, ReplySource, RequestTrace, SamplingReason, TraceContext};

use super::attempt::{AttemptId, Entry, Verdict};
use super::forward::{Batch, Forwarding};
use super::stale::SwarmReply;
use crate::partition::{AnnounceRequest, ReplyData, ReplyWriter};

/// A request that has been sent to a holder. It must not be dropped while its batch is locked.
pub(super) struct Call {
    pub forwarding: Arc<Forwarding>,
    pub id: AttemptId,
    pub holder: NodeId,
    /// `None` if the holder is this node.
    pub link: Option<Arc<Link>>,
    pub sent: Uptime,
    /// The spans of the traced announces, by slot.
    pub spans: Vec<(usize, TraceContext)>,
}

impl Call {
    /// Returns the trace of an announce, and the span of this call in it. With `sampling`, an announce may get a trace.
    #[inline]
    fn span<'a>(
        &mut self,
        slot: usize,
        request: &'a mut AnnounceRequest,
        sampling: Option<SamplingReason>,
    ) -> Option<(&'a mut RequestTrace, TraceContext)> {
        let trace = match sampling {
            Some(sampling) => request.trace(sampling, self.forwarding.times, &self.forwarding.router.outcomes)?,
            None => request.trace.get()?,
        };
        if let Some((_, span)) = self.spans.iter().find(|(traced, _)| *traced == slot) {
            return Some((trace, *span));
        }
        let span = trace.begin_call_at(span::CALL_ANNOUNCES, self.holder.to_string(), self.sent);
        self.spans.push((slot, span));
        Some((trace, span))
    }

    /// Relays one part of the holder's reply to the clients that are still waiting.
    fn answer(&mut self, bytes: &[u8]) {
        let forwarding = self.forwarding.clone();
        let Forwarding { router, cluster, outbox, times, batch } = &*forwarding;
        let now = cluster.clock.now();
        let sampling = cluster.traces.is_slow(times.received, now.uptime).then_some(SamplingReason::Slow);
        let intervals = cluster.emergency.intervals(now.uptime);
        let from = if self.holder == cluster.id { ReplySource::Local } else { ReplySource::Remote };
        let mut applied = Vec::new();
        let mut batch = batch.lock();
        let Batch { attempts, requests } = &mut *batch;
        let mut to_cache = Vec::with_capacity(requests.len());
        let mut out = ReplyWriter::new(outbox.as_deref());
        for reply in announces::replies(bytes).map_while(Result::ok) {
            let RoutedReply { index, write, counts, peers, other_peers, awaits_seeder } = reply;
            let verdict = attempts.handle_reply(self.id, index, write, &cluster.announce_clock, now);
            let Some((Entry { slot, source, .. }, verdict)) = verdict else { continue };
            let Some(request) = &mut requests[slot] else { continue };
            let Verdict::Answer { hedge_has_won } = verdict else {
                // The holder has a later record of the peer, so the announce is repeated with a later time.
                if let Some((trace, span)) = self.span(slot, request, None) {
                    trace.fail_call(span, ErrorType::Declined("superseded"));
                }
                continue;
            };
            if let Some((trace, span)) = self.span(slot, request, sampling) {
                trace.win_call(span);
            }
            if let Some(has_won) = hedge_has_won {
                cluster.count_hedge(has_won);
            }
            if cluster.sink.is_some() {
                applied.push(request.applied(attempts.time(slot), write.stamp(), counts, now));
            }
            if from == ReplySource::Remote {
                let peer = request.announce.peer;
                let audience = router.local_networks.audience(peer.ip());
                to_cache.push(SwarmReply { hash: request.hash, family: peer.family(), audience, counts, peers });
            }
            request.source = source;
            let interval = request.choose_interval(intervals, awaits_seeder, rand::random());
            request.answer(&ReplyData { counts, peers, other_peers, awaits_seeder, interval, write, from }, &mut out);
        }
        let has_output = attempts.has_output();
        drop(batch);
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
        if has_output {
            forwarding.drive(None);
        }
    }

    /// Ends the attempt. `error` is why any announces are still unanswered.
    fn end(&mut self, error: ErrorType) {
        let forwarding = self.forwarding.clone();
        let mut batch = forwarding.batch.lock();
        let Batch { attempts, requests } = &mut *batch;
        let next_holder = |slot: usize, tried: &[NodeId]| forwarding.next_holder(requests[slot].as_ref()?, tried);
        let unanswered = attempts.handle_end(self.id, next_holder);
        if unanswered.is_empty() {
            return;
        }
        let sampling = (!error.is_declined()).then_some(SamplingReason::Failed);
        for Entry { slot, source, .. } in unanswered {
            let Some(request) = &mut requests[slot] else { continue };
            if let Some((trace, span)) = self.span(slot, request, sampling) {
                trace.fail_call(span, error);
                if source == Source::Primary {
                    trace.bypass = Some(if error.is_declined() { Bypass::Declined } else { Bypass::Failed });
                }
            }
        }
        drop(batch);
        forwarding.drive(None);
    }
}

impl Completion for Call {
    type Reply = TrackerReply;

    fn reply(&mut self, reply: TrackerReply, last: bool) {
        if let TrackerReply::Announces(bytes) = &reply {
            self.answer(bytes);
        }
        if last {
            self.end(ErrorType::MissingReply);
        }
    }

    /// Asks the next holders too, as far as the budget of hedges allows.
    fn overdue(&mut self) {
        let forwarding = self.forwarding.clone();
        let mut batch = forwarding.batch.lock();
        let Batch { attempts, requests } = &mut *batch;
        let next_holder = |slot: usize, tried: &[NodeId]| {
            forwarding.next_holder(requests[slot].as_ref()?, tried).filter(|_| forwarding.cluster.may_hedge())
        };
        for Entry { slot, source, .. } in attempts.handle_overdue(self.id, next_holder) {
            // This starts a trace, in which the span of this call stays open.
            if let Some(request) = &mut requests[slot]
                && let Some((trace, _)) = self.span(slot, request, Some(SamplingReason::Slow))
                && source == Source::Primary
            {
                trace.bypass = Some(Bypass::Overdue);
            }
        }
        drop(batch);
        forwarding.drive(None);
    }

    fn failed(mut self: Box<Self>, error: LinkError) {
        // This node fails a call only by declining it.
        let error = self.link.as_ref().map_or(ErrorType::Declined(error.kind()), |link| link.error_type(error));
        self.end(error);
    }
}

/// An owner of this node that crashes drops the calls that it has, and their announces must still get a reply.
impl Drop for Call {
    fn drop(&mut self) {
        self.end(ErrorType::Lost);
    }
}
