//! Spans that have ended and wait for their export. The threads that answer announces never wait here and only store small
//! records; the exporting thread makes the SDK's spans from them, keeps a copy of the last ones, and exports them.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{Link, SpanId, SpanKind, Status};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::TraceContext;
use super::names::SCOPE;
use super::ring::Ring;

/// One or more spans that have ended.
pub(super) enum Record {
    /// A span with attributes and links.
    Span(Box<EndedSpan>),
    /// Spans that follow each other below one parent.
    Steps {
        /// See [`EndedSpan::anchor`].
        anchor: Duration,
        /// The span that they are below.
        parent: TraceContext,
        steps: Vec<Step>,
    },
    /// A span made by the macros of `tracing`.
    Sdk(Box<SpanData>),
}

pub(super) struct EndedSpan {
    pub context: TraceContext,
    /// The span that it is below, and whether that is on another node.
    pub parent: Option<(SpanId, bool)>,
    pub name: &'static str,
    pub kind: SpanKind,
    /// When the uptime was zero, since the Unix epoch: the same for all spans of a trace on this node, so that they nest.
    pub anchor: Duration,
    /// Uptimes.
    pub start: Duration,
    pub end: Duration,
    pub attributes: Vec<KeyValue>,
    pub links: Vec<TraceContext>,
    pub error: Option<&'static str>,
}

/// A span that has only a name and two times.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub name: &'static str,
    pub span: SpanId,
    /// Uptimes.
    pub start: Duration,
    pub end: Duration,
}

impl Record {
    fn spans(&self) -> usize {
        match self {
            Self::Span(_) | Self::Sdk(_) => 1,
            Self::Steps { steps, .. } => steps.len(),
        }
    }

    /// Converts to spans of the SDK.
    fn into_sdk(self, scope: &InstrumentationScope, out: &mut VecDeque<SpanData>) {
        match self {
            Self::Sdk(span) => out.push_back(*span),
            Self::Span(ended) => out.push_back(ended.into_sdk(scope)),
            Self::Steps { anchor, parent, steps } => out.extend(steps.into_iter().map(|step| {
                let context = TraceContext { trace: parent.trace, span: step.span };
                span(scope, context, Some((parent.span, false)), step.name, anchor, (step.start, step.end))
            })),
        }
    }
}

impl EndedSpan {
    fn into_sdk(self, scope: &InstrumentationScope) -> SpanData {
        let mut links = SpanLinks::default();
        links.links = self.links.into_iter().map(|to| Link::with_context(to.of_sdk(true))).collect();
        SpanData {
            span_kind: self.kind,
            attributes: self.attributes,
            links,
            status: self.error.map_or(Status::Unset, Status::error),
            ..span(scope, self.context, self.parent, self.name, self.anchor, (self.start, self.end))
        }
    }
}

fn span(
    scope: &InstrumentationScope,
    context: TraceContext,
    parent: Option<(SpanId, bool)>,
    name: &'static str,
    anchor: Duration,
    (start, end): (Duration, Duration),
) -> SpanData {
    let at = |uptime| SystemTime::UNIX_EPOCH + anchor + uptime;
    SpanData {
        span_context: context.of_sdk(false),
        parent_span_id: parent.map_or(SpanId::INVALID, |(span, _)| span),
        parent_span_is_remote: parent.is_some_and(|(_, remote)| remote),
        span_kind: SpanKind::Internal,
        name: name.into(),
        start_time: at(start),
        end_time: at(end.max(start)),
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: scope.clone(),
    }
}

/// The instrumentation scope of all spans.
fn scope() -> InstrumentationScope {
    InstrumentationScope::builder(SCOPE).with_version(env!("CARGO_PKG_VERSION")).build()
}

/// Spans by outcome, since the start.
#[derive(Debug, Default)]
pub struct SpanCounts {
    /// The collector has them.
    pub exported: AtomicU64,
    /// Dropped, as the queue was full.
    pub queue_full: AtomicU64,
    /// Dropped, as the collector did not take them.
    pub failed: AtomicU64,
    /// In the queue now.
    pub waiting: AtomicUsize,
}

/// The queue of spans, which has a bound.
pub(super) struct Queue {
    records: Mutex<Vec<Record>>,
    converted: Mutex<Converted>,
    counts: SpanCounts,
    limit: usize,
    pub(super) batch: usize,
    enough: Notify,
    /// Whether spans are exported; if not, they go no further than to the ring.
    exported: bool,
}

/// Spans that have left the list of records.
struct Converted {
    scope: InstrumentationScope,
    /// Empty between two calls.
    records: Vec<Record>,
    /// Those that wait for their export.
    spans: VecDeque<SpanData>,
    /// The last ones, if they are kept.
    ring: Option<Ring>,
}

impl Queue {
    /// A queue for up to `limit` spans, which are exported `batch` at a time (at most half of `limit`, as others arrive
    /// meanwhile). The last spans stay in the ring.
    pub(super) fn new(limit: usize, batch: usize, ring: Option<Ring>, exported: bool) -> Self {
        let (records, counts, enough) = Default::default();
        let batch = batch.min(limit.div_ceil(2));
        let converted = Converted { scope: scope(), records: Vec::new(), spans: VecDeque::new(), ring };
        Self { records, converted: Mutex::new(converted), counts, limit, batch, enough, exported }
    }

    /// Adds spans; if there is no room, drops and counts them.
    pub(super) fn push(&self, record: Record) {
        let spans = record.spans();
        let mut records = self.records.lock();
        // Only this function adds to it, under the lock.
        let before = self.counts.waiting.load(Relaxed);
        if before + spans > self.limit {
            self.counts.queue_full.fetch_add(spans as u64, Relaxed);
            return;
        }
        let before = self.counts.waiting.fetch_add(spans, Relaxed);
        records.push(record);
        drop(records);
        if before < self.batch && before + spans >= self.batch {
            self.enough.notify_one();
        }
    }

    /// Makes spans of all records.
    pub(super) fn convert(&self) {
        self.converted(|_| ());
    }

    /// Makes spans of all records, and looks at the result.
    fn converted<T>(&self, look: impl FnOnce(&mut Converted) -> T) -> T {
        let mut converted = self.converted.lock();
        let Converted { scope, records, spans, ring } = &mut *converted;
        // The two lists take turns, so that neither has to grow again.
        std::mem::swap(&mut *self.records.lock(), records);
        let before = spans.len();
        records.drain(..).for_each(|record| record.into_sdk(scope, spans));
        if self.exported {
            if let Some(ring) = ring {
                spans.range(before..).cloned().for_each(|span| ring.add(span));
            }
        } else {
            self.counts.waiting.fetch_sub(spans.len(), Relaxed);
            let spans = spans.drain(..);
            match ring {
                Some(ring) => spans.for_each(|span| ring.add(span)),
                None => drop(spans),
            }
        }
        look(&mut converted)
    }

    /// Takes a batch of spans for an export; an incomplete one only with `all`.
    pub(super) fn take(&self, all: bool) -> Option<Vec<SpanData>> {
        let spans = &mut self.converted.lock().spans;
        let count = spans.len().min(self.batch);
        if count == 0 || (count < self.batch && !all) {
            return None;
        }
        self.counts.waiting.fetch_sub(count, Relaxed);
        Some(spans.drain(..count).collect())
    }

    /// Looks at the last traces, up to the span that ended last; `None` if none are kept.
    pub(super) fn recent<T>(&self, look: impl FnOnce(&Ring) -> T) -> Option<T> {
        self.converted(|converted| converted.ring.as_ref().map(look))
    }

    /// Resolves when there is enough for an export.
    pub(super) async fn enough(&self) {
        while self.counts.waiting.load(Relaxed) < self.batch {
            self.enough.notified().await;
        }
    }

    pub(super) fn counts(&self) -> &SpanCounts {
        &self.counts
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("counts", &self.counts).finish_non_exhaustive()
    }
}
