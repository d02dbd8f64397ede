//! An admitted request, from its admission to the record of its outcome.

use std::sync::Arc;

use tidings_common::clock::Uptime;
use tidings_protocol::private::UserAnnounce;
use tidings_protocol::{Announce, AnnounceReply, Counts, Family, InfoHash, Source, TrackerMessage};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::names::{key, span};
use tidings_telemetry::trace::{Caller, ErrorType, SamplingReason};

use super::{Permit, Served};
use crate::access::Refusal;
use crate::outcomes::{Outcomes, Request, TraceSlot, served_from};
use crate::router::{Router, Unavailable};

/// An admitted request. Its outcome is recorded exactly once: by [`finish`](Self::finish) after the reply is written, by
/// [`refuse`](Self::refuse), by `serve` if that fails, or on drop if the client has gone away.
pub struct Exchange {
    outcomes: Arc<Outcomes>,
    request: Request,
    caller: Caller,
    permit: Option<Box<dyn Permit>>,
    pub trace: TraceSlot,
    routed: Option<Routed>,
    is_ended: bool,
}

/// How the routing of a request has ended.
#[derive(Clone, Copy)]
struct Routed {
    result: Result<Source, Reason>,
    ended: Uptime,
}

impl Exchange {
    pub(super) fn new(
        outcomes: Arc<Outcomes>,
        caller: Caller,
        request: Request,
        permit: Option<Box<dyn Permit>>,
        trace: TraceSlot,
    ) -> Self {
        Self { outcomes, request, caller, permit, trace, routed: None, is_ended: false }
    }

    pub fn caller(&self) -> Caller {
        self.caller
    }

    /// Returns the uptime at which the request was received.
    pub(crate) fn received(&self) -> Uptime {
        self.request.times.received
    }

    /// Sends the admitted announce to its swarm by way of its permit, if it has one.
    pub(crate) async fn serve(&mut self, router: &Router, announce: Announce) -> Result<Served, Refusal> {
        let result = match self.permit.take() {
            None => match self.route(router, announce, None).await {
                Ok(reply) => Ok(Served { reply: Some(reply), ..Served::default() }),
                Err(unavailable) => Err(unavailable.into()),
            },
            Some(mut permit) => {
                let result = permit.serve(announce, self, router).await;
                self.permit = Some(permit);
                result
            }
        };
        match (&result, self.routed) {
            (Ok(Served { shortfall: Some(warning), .. }), _) => self.warn(*warning),
            (Ok(_), _) => {}
            (Err(Refusal::Unavailable), Some(Routed { result: Err(reason), .. })) => self.refuse(reason),
            (Err(refusal), _) => self.refuse(refusal.reason()),
        }
        result
    }

    /// Sends an announce to the owner of its swarm, on behalf of `user` if there is one, and waits for the reply.
    ///
    /// # Errors
    /// If no holder of the swarm has accepted it in time.
    pub async fn route(
        &mut self,
        router: &Router,
        announce: Announce,
        user: Option<Box<UserAnnounce>>,
    ) -> Result<AnnounceReply, Unavailable> {
        // If the client goes away meanwhile, an existing trace ends with the announce, and needs no second one.
        let meanwhile = if self.trace.is_traced() { TraceSlot::Missed } else { TraceSlot::Unsampled };
        let trace = std::mem::replace(&mut self.trace, meanwhile);
        let routed = router.announce_traced(announce, self.caller, user, trace, self.request.times).await;
        self.trace = routed.trace;
        let result = match &routed.reply {
            Ok(reply) => Ok(reply.source),
            Err(reason) => Err(*reason),
        };
        self.routed = Some(Routed { result, ended: self.outcomes.now() });
        routed.reply.map_err(|_| Unavailable)
    }

    /// Returns the counts for the admitted scrape. It is recorded as stale if no holder has replied for some swarm.
    ///
    /// # Errors
    /// As for [`Router::scrape`]. The caller records the failure.
    pub(crate) async fn scrape(
        &mut self,
        router: &Router,
        info_hashes: &[InfoHash],
    ) -> Result<Vec<Counts>, Unavailable> {
        let (counts, source) = router.scrape_with_source(info_hashes).await?;
        self.answered_by(source);
        if source == Source::Stale && !info_hashes.iter().any(|info_hash| router.is_unclaimed(info_hash)) {
            self.start_trace(SamplingReason::Failed);
            if let Some(trace) = self.trace.get() {
                trace.fail(ErrorType::NoHolder);
            }
        }
        Ok(counts)
    }

    /// Notes that an owner has replied to an announce that has not passed through the router.
    pub fn answered_by(&mut self, source: Source) {
        self.routed = Some(Routed { result: Ok(source), ended: self.outcomes.now() });
    }

    /// Records that the reply has been written.
    pub fn finish(mut self) {
        self.is_ended = true;
        if self.request.action == Action::Announce {
            return self.finish_announce();
        }
        let reason = served_from(self.source());
        self.outcomes.count(self.caller.transport, Family::of(self.caller.ip), self.request.action, reason, 1);
        if let Some(mut trace) = self.trace.take() {
            trace.conclude(reason);
            trace.finish_with(span::REPLY);
        }
    }

    fn source(&self) -> Source {
        match self.routed {
            Some(Routed { result: Ok(source), .. }) => source,
            _ => Source::Primary,
        }
    }

    fn finish_announce(&mut self) {
        let now = match (&self.permit, self.routed) {
            // Nothing has waited since, so a second clock reading would add nothing.
            (None, Some(routed)) => routed.ended,
            _ => self.outcomes.now(),
        };
        let received = self.request.times.received;
        let latency = now.duration_since(received);
        let source = self.source();
        let family = Family::of(self.caller.ip);
        if self.request.is_health_check() {
            self.outcomes.served_health_checks(self.caller.transport, family, 1);
        } else {
            self.outcomes.served(self.caller.transport, family, source, latency, 1);
        }

        // Only the router has a primary in each region. Without it, a distant primary is no fault.
        let is_distant = !self.caller.transport.is_routed() && source == Source::RemoteRegion;
        if self.permit.as_ref().is_some_and(|permit| permit.has_failed()) {
            self.start_trace(SamplingReason::Failed);
        } else if !is_distant && self.outcomes.traces().is_slow(received, now) {
            self.start_trace(SamplingReason::Slow);
        }
        if let Some(mut trace) = self.trace.take() {
            if let Some(permit) = &self.permit {
                permit.add_spans(&mut trace, self.request.times.dispatched);
            }
            self.outcomes.traced(self.caller.transport, family, source, latency, trace.context());
            trace.conclude(served_from(source));
            trace.finish_with(span::REPLY);
        }
    }

    /// Notes that the announce is answered, but may be of no use to its client.
    pub(crate) fn warn(&mut self, warning: Reason) {
        self.start_trace(SamplingReason::Noted(warning));
        self.outcomes.warn(&self.request, warning, &mut self.trace);
    }

    /// Records that the request was not served after all.
    pub fn refuse(&mut self, reason: Reason) {
        self.end_unserved(reason, None);
    }

    /// The same for a client that is sent `message`, which must not quote the request.
    pub fn refuse_with(&mut self, reason: Reason, message: TrackerMessage) {
        self.end_unserved(reason, Some(message));
    }

    fn end_unserved(&mut self, reason: Reason, message: Option<TrackerMessage>) {
        self.is_ended = true;
        self.start_trace(SamplingReason::of(reason));
        let slot = match self.trace.take() {
            Some(mut trace) => {
                if let Some(permit) = &self.permit {
                    permit.add_spans(&mut trace, self.request.times.dispatched);
                }
                if let Some(message) = message {
                    trace.root().set(key::REFUSAL, message.to_string());
                }
                TraceSlot::Traced(trace)
            }
            None => TraceSlot::Missed,
        };
        self.outcomes.refuse(&self.request, reason, slot);
    }

    /// Tries to start a trace after the fact, if there is none.
    fn start_trace(&mut self, sampling: SamplingReason) {
        if !self.trace.is_traced()
            && let Some(trace) = self.outcomes.trace(&mut self.trace, &self.request, sampling)
            && let Some(routed) = self.routed
        {
            trace.steps().step_at(span::PROCESS, routed.ended);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if !self.is_ended {
            self.refuse(Reason::Cancelled);
        }
    }
}
