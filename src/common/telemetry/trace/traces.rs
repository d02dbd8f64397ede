//! Decides what is traced, and starts its traces.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use opentelemetry::trace::{SpanKind, TraceId};

use super::announce::{AnnounceSummary, BatchTimes, RequestTrace, Transport, Unsampled};
use super::context::{Parent, TraceContext};
use super::export::TraceExport;
use super::inner::Inner;
use super::names::span;
use super::options::TraceOptions;
use super::queue::{Queue, SpanCounts};
use super::report::{TraceFilter, TraceParts, TraceSummary};
use super::ring::Ring;
use super::sample::{Countdown, Limiter};
use super::span::OpenSpan;
use crate::clock::Clock;
use crate::telemetry::pseudonyms::Pseudonyms;

/// Makes traces; cheap to clone. One that is off makes none, and reads neither the clock nor the random source.
#[derive(Clone, Default)]
pub struct Traces(pub(super) Option<Arc<Inner>>);

impl Traces {
    /// Traces nothing.
    pub fn off() -> Self {
        Self(None)
    }

    /// Traces of a node that go to this export. `random` is uniform over all of `u64`, and unpredictable.
    pub fn new(export: &TraceExport, clock: Arc<dyn Clock>, random: fn() -> u64) -> Self {
        Self::to(export.queue.clone(), export.options.clone(), clock, random)
    }

    pub(super) fn to(queue: Arc<Queue>, options: TraceOptions, clock: Arc<dyn Clock>, random: fn() -> u64) -> Self {
        let inner = Inner {
            queue,
            limiter: Limiter::new(options.slow_per_second),
            options,
            anchor: AtomicU64::new(0),
            anchored: AtomicU64::new(0),
            clients: Pseudonyms::new(random),
            random,
            clock,
        };
        inner.anchor_at(inner.clock.uptime());
        Self(Some(Arc::new(inner)))
    }

    /// Overwrites the key for the names of clients if its day is over.
    pub fn forget_clients(&self) {
        if let Some(inner) = &self.0 {
            inner.clients.forget(inner.clock.now());
        }
    }

    /// Whether anything is traced.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Samples the configured share of announces, at the cost of one subtraction each.
    pub fn countdown(&self) -> Countdown {
        match &self.0 {
            None => Countdown::never(),
            Some(inner) => Countdown::new(inner.options.ratio, inner.random),
        }
    }

    /// Samples the same share where there is no state for a countdown.
    pub fn sample(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| {
            let ratio = inner.options.ratio;
            ratio >= 1.0 || (ratio > 0.0 && ((inner.random)() as f64) < ratio * 2f64.powi(64))
        })
    }

    /// Whether there is any client whose traceparent is honoured.
    #[inline]
    pub fn has_probes(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| !inner.options.probes.is_empty())
    }

    /// Whether the traceparent of this client, with its canonical address, is honoured.
    pub fn trusts(&self, client: IpAddr) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.options.probes.iter().any(|probes| probes.contains(&client)))
    }

    /// Starts the trace of an announce that was received at this uptime, if it is sampled: by this node (`chosen`), or by a
    /// trusted probe that says so in `parent`.
    pub fn start_announce(
        &self,
        chosen: bool,
        parent: Option<Parent>,
        received: Duration,
        transport: Transport,
        client: IpAddr,
    ) -> Option<Box<RequestTrace>> {
        let inner = self.0.as_ref()?;
        let traced = match parent {
            Some(parent) if inner.options.follow_parent => parent.sampled,
            _ => chosen,
        };
        if !traced {
            return None;
        }
        inner.refresh_anchor(received);
        let parent = parent.filter(|parent| parent.sampled).map(|parent| parent.context);
        Some(Box::new(RequestTrace::at_frontend(inner, parent, received, transport, Some(client))))
    }

    /// Starts the server span of a request that another node traces.
    pub fn start_server(&self, method: &'static str, caller: TraceContext) -> Option<Box<RequestTrace>> {
        let inner = self.0.as_ref()?;
        Some(Box::new(RequestTrace::at_server(inner, method, caller)))
    }

    /// Starts the trace of a batch of changes made at this uptime, with links to the spans that made them.
    pub fn start_batch(&self, made: Duration, of: &[TraceContext]) -> Option<Box<RequestTrace>> {
        let inner = self.0.as_ref().filter(|_| !of.is_empty())?;
        let mut root = OpenSpan::begin(inner, span::REPLICATE, SpanKind::Internal, None, made);
        of.iter().for_each(|of| root.link(*of));
        Some(Box::new(RequestTrace::of(root)))
    }

    /// Whether something that was received at one uptime and answered at another is slow.
    #[inline]
    pub fn is_slow(&self, received: Duration, answered: Duration) -> bool {
        self.0.as_ref().is_some_and(|inner| answered.saturating_sub(received) >= inner.options.slow)
    }

    /// Whether the rate limit allows one more unsampled announce to be traced, at this uptime.
    pub fn allows_unsampled(&self, now: Duration) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.limiter.allow(now))
    }

    /// The uptime, for [`BatchTimes`]; zero if nothing is traced.
    #[inline]
    pub fn now(&self) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |inner| inner.now())
    }

    /// Counts of spans by outcome, and how many may wait; `None` if nothing is traced.
    pub fn counts(&self) -> Option<(&SpanCounts, usize)> {
        self.0.as_ref().map(|inner| (inner.queue.counts(), inner.queue.limit()))
    }

    /// The last traces of this node that a filter selects, the newest first; `None` if none are kept. May wait for a thread
    /// of low priority.
    pub fn recent(&self, filter: &TraceFilter) -> Option<Vec<TraceSummary>> {
        self.look(|ring| ring.list(filter))
    }

    /// What this node has of a trace; `None` if no traces are kept. May wait for a thread of low priority.
    pub fn parts(&self, trace: TraceId) -> Option<TraceParts> {
        self.look(|ring| ring.parts(trace))
    }

    /// How many traces are kept, and the bytes that they take; `None` if none are kept. May wait as above.
    pub fn recent_size(&self) -> Option<(usize, usize)> {
        self.look(Ring::size)
    }

    fn look<T>(&self, look: impl FnOnce(&Ring) -> T) -> Option<T> {
        self.0.as_ref()?.queue.recent(look)
    }

    /// Makes the spans of an announce that was not sampled but turned out slow or failed, from the times of its batch. The
    /// caller has asked [`Traces::allows_unsampled`]. `client` and `summary` are `None` where they are no longer known.
    /// Returns the context of the root span.
    pub fn record_unsampled(
        &self,
        record: BatchTimes,
        why: Unsampled,
        transport: Transport,
        client: Option<IpAddr>,
        summary: Option<&AnnounceSummary<'_>>,
        node: Option<String>,
    ) -> Option<TraceContext> {
        let inner = self.0.as_ref()?;
        Some(RequestTrace::record_unsampled(inner, record, why, transport, client, summary, node))
    }
}

impl fmt::Debug for Traces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_on() { "Traces(on)" } else { "Traces(off)" })
    }
}
