//! Routing and telemetry for announces that are served one at a time: HTTP and proxied UDP.

use std::net::IpAddr;
use std::time::Duration;

use tidings_protocol::private::UserCounters;
use tidings_protocol::{Announce, AnnounceReply, Source};
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{AnnounceSummary, BatchTimes, ErrorType, RequestTrace, Traces, Transport, Unsampled};

use crate::partition::{AnnounceMetrics, summary};
use crate::router::{Router, Unavailable};

/// An admitted announce whose task awaits the reply.
pub(super) struct UnbatchedAnnounce<'a> {
    pub(super) router: &'a Router,
    pub(super) traces: &'a Traces,
    pub(super) announce_metrics: &'a AnnounceMetrics,
    pub(super) transport: Transport,
    pub(super) client: IpAddr,
    /// Uptime at which the request was received.
    pub(super) received: Duration,
    pub(super) announce: Announce,
}

impl UnbatchedAnnounce<'_> {
    /// Sends the announce to its owner and records the latency. The caller finishes the trace after writing the reply.
    pub(super) async fn route(
        &self,
        user: Option<Box<UserCounters>>,
        mut trace: Option<Box<RequestTrace>>,
    ) -> Result<(AnnounceReply, Option<Box<RequestTrace>>), Unavailable> {
        let sampled = trace.is_some();
        if let Some(trace) = &mut trace {
            trace.steps().step(span::ADMIT);
            trace.describe(&self.summary());
        }

        // Admission never waits, so a second clock read would add nothing.
        let times = BatchTimes { received: self.received, dispatched: self.received, began: Duration::ZERO };
        let result = self.router.announce_traced(self.announce, user, trace, times).await;
        let now = self.announce_metrics.now();
        if !sampled && self.traces.is_on() {
            self.trace_unsampled(times, now, result.as_ref().ok().map(|(reply, _)| reply.source));
        }
        if let Ok((reply, trace)) = &result {
            let (family, latency) = (self.announce.peer.family(), now.saturating_sub(self.received));
            self.announce_metrics.durations(self.transport, family, reply.source).record(latency, 1);
            if let Some(trace) = trace {
                self.announce_metrics.traced(self.transport, family, reply.source, latency, trace.context());
            }
        }
        result
    }

    /// Traces the announce retroactively if it was slow or failed (no `source`), subject to a rate limit.
    fn trace_unsampled(&self, times: BatchTimes, now: Duration, source: Option<Source>) {
        let Self { traces, transport, client, received, .. } = *self;
        if (source.is_some() && !traces.is_slow(received, now)) || !traces.allows_unsampled(now) {
            return;
        }
        let reason = source.map_or(Unsampled::Failed(ErrorType::Unavailable), |_| Unsampled::Slow);
        let trace = traces.record_unsampled(times, reason, transport, Some(client), Some(&self.summary()), None);
        if let (Some(source), Some(trace)) = (source, trace) {
            self.announce_metrics.traced(
                transport,
                self.announce.peer.family(),
                source,
                now.saturating_sub(received),
                trace,
            );
        }
    }

    fn summary(&self) -> AnnounceSummary<'_> {
        let owners = self.router.owners();
        summary(&self.announce, owners.partition(owners.hash(&self.announce.info_hash)))
    }
}
