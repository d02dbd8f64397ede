//! Bounded queue of finished spans.
//!
//! Serving threads push compact records and never wait for an export. The export thread converts the records to SDK
//! spans, copies them to the trace buffer and exports them. It goes on converting during an export, so a slow collector
//! loses spans only from its own backlog.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{Link, SpanId, SpanKind, Status};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use parking_lot::Mutex;
use tidings_common::clock::Uptime;
use tokio::sync::{Notify, watch};

use super::buffer::TraceBuffer;
use super::collector::Collector;
use super::context::TraceContext;
use super::names::SCOPE;

/// One or more spans that have ended.
pub(super) enum Record {
    /// A span with attributes and links.
    Span(Box<EndedSpan>),
    /// Consecutive children of one parent span.
    Steps {
        /// Wall-clock time at uptime zero.
        anchor: SystemTime,
        parent: TraceContext,
        steps: Vec<Step>,
    },
    /// A span created through `tracing`.
    Sdk(Box<SpanData>),
}

pub(super) struct EndedSpan {
    pub context: TraceContext,
    /// The parent span and whether it is remote.
    pub parent: Option<(SpanId, bool)>,
    pub name: &'static str,
    pub kind: SpanKind,
    /// Wall-clock time at uptime zero. Shared by all local spans of a trace so that they nest.
    pub anchor: SystemTime,
    /// Start and end are uptimes.
    pub start: Uptime,
    pub end: Uptime,
    pub attributes: Vec<KeyValue>,
    pub links: Vec<TraceContext>,
    pub error: Option<&'static str>,
}

/// A span without attributes or links.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub name: &'static str,
    pub span: SpanId,
    /// Start and end are uptimes.
    pub start: Uptime,
    pub end: Uptime,
}

impl Record {
    fn spans(&self) -> usize {
        match self {
            Self::Span(_) | Self::Sdk(_) => 1,
            Self::Steps { steps, .. } => steps.len(),
        }
    }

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
        links.links = self.links.into_iter().map(|to| Link::with_context(to.to_sdk(true))).collect();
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
    anchor: SystemTime,
    (start, end): (Uptime, Uptime),
) -> SpanData {
    let at = |uptime: Uptime| anchor + uptime.since_start();
    SpanData {
        span_context: context.to_sdk(false),
        parent_span_id: parent.map_or(SpanId::INVALID, |(span, _)| span),
        parent_span_is_remote: parent.is_some_and(|(_, remote)| remote),
        span_kind: SpanKind::Internal,
        name: name.into(),
        start_time: at(start),
        // Jaeger 2.12 warns of a span without duration. Adding to every end keeps children within their parents.
        end_time: at(end.max(start) + Duration::from_nanos(1)),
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

/// Span export counters.
#[derive(Debug, Default)]
pub struct SpanCounts {
    /// Spans accepted by the collector.
    pub exported: AtomicU64,
    /// Spans dropped because the queue was full.
    pub queue_full: AtomicU64,
    /// Spans dropped because the export failed.
    pub failed: AtomicU64,
    /// Spans that wait for the collector.
    pub waiting: AtomicUsize,
}

pub(super) struct Queue {
    records: Mutex<Vec<Record>>,
    /// The number of spans in `records`, which changes only under their lock.
    unconverted: AtomicUsize,
    converted: Mutex<Converted>,
    pub(super) counts: SpanCounts,
    pub(super) limit: usize,
    pub(super) batch: usize,
    batch_ready: Notify,
    /// If false, spans only go to the trace buffer.
    pub(super) exported: AtomicBool,
    /// Where the export thread sends them.
    pub(super) collector: watch::Sender<Option<Collector>>,
    /// Why spans do not reach the collector.
    pub(super) problem: Mutex<Option<String>>,
    /// Whether the backlog has dropped spans, and has not drained since.
    pub(super) is_overflowing: AtomicBool,
}

/// Consumer-side state, under a lock that serving threads never take.
struct Converted {
    scope: InstrumentationScope,
    /// Spare buffer, empty between conversions.
    records: Vec<Record>,
    /// Spans pending export.
    spans: VecDeque<SpanData>,
    buffer: Option<TraceBuffer>,
}

impl Queue {
    /// Creates a queue for `limit` spans. `batch` is capped at half of `limit`, leaving room for spans that arrive
    /// during an export.
    pub(super) fn new(limit: usize, batch: usize, buffer: Option<TraceBuffer>, exported: bool) -> Self {
        let batch = batch.min(limit.div_ceil(2));
        let converted = Converted { scope: scope(), records: Vec::new(), spans: VecDeque::new(), buffer };
        Self {
            records: Mutex::default(),
            unconverted: AtomicUsize::new(0),
            converted: Mutex::new(converted),
            counts: SpanCounts::default(),
            limit,
            batch,
            batch_ready: Notify::new(),
            exported: exported.into(),
            collector: watch::Sender::new(None),
            problem: Mutex::default(),
            is_overflowing: AtomicBool::new(false),
        }
    }

    /// Adds spans; if there is no room, drops and counts them.
    pub(super) fn push(&self, record: Record) {
        let spans = record.spans();
        let mut records = self.records.lock();
        let before = self.unconverted.load(Relaxed);
        if before + spans > self.limit {
            self.counts.queue_full.fetch_add(spans as u64, Relaxed);
            return;
        }
        self.unconverted.store(before + spans, Relaxed);
        records.push(record);
        drop(records);
        if before < self.batch && before + spans >= self.batch {
            self.batch_ready.notify_one();
        }
    }

    /// Converts all pending records to SDK spans.
    pub(super) fn convert(&self) {
        self.converted(|_| ());
    }

    /// Converts all pending records and calls `inspect` on the result.
    fn converted<T>(&self, inspect: impl FnOnce(&mut Converted) -> T) -> T {
        let mut converted = self.converted.lock();
        let Converted { scope, records, spans, buffer } = &mut *converted;
        let mut pushed = self.records.lock();
        // Double buffering avoids reallocation.
        std::mem::swap(&mut *pushed, records);
        self.unconverted.store(0, Relaxed);
        drop(pushed);
        let before = spans.len();
        for record in records.drain(..) {
            record.into_sdk(scope, spans);
        }
        let is_exported = self.exported.load(Relaxed);
        let kept = if is_exported { spans.len().min(self.limit) } else { 0 };
        if is_exported && kept < spans.len() {
            self.counts.queue_full.fetch_add((spans.len() - kept) as u64, Relaxed);
            self.is_overflowing.store(true, Relaxed);
        }
        if let Some(buffer) = buffer {
            for span in spans.range(before..) {
                buffer.add(span.clone());
            }
        }
        spans.truncate(kept);
        self.counts.waiting.store(kept, Relaxed);
        inspect(&mut converted)
    }

    /// Takes the next export batch. A partial batch is returned only if `all` is set.
    pub(super) fn take(&self, all: bool) -> Option<Vec<SpanData>> {
        let spans = &mut self.converted.lock().spans;
        let count = spans.len().min(self.batch);
        if count < self.batch {
            self.is_overflowing.store(false, Relaxed);
        }
        if count == 0 || (count < self.batch && !all) {
            return None;
        }
        self.counts.waiting.fetch_sub(count, Relaxed);
        Some(spans.drain(..count).collect())
    }

    /// Brings the trace buffer up to date and calls `inspect` on it. Returns `None` if the buffer is disabled.
    pub(super) fn recent<T>(&self, inspect: impl FnOnce(&TraceBuffer) -> T) -> Option<T> {
        self.converted(|converted| converted.buffer.as_ref().map(inspect))
    }

    /// Waits until a full batch awaits conversion.
    pub(super) async fn batch_ready(&self) {
        while self.unconverted.load(Relaxed) < self.batch {
            self.batch_ready.notified().await;
        }
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").field("counts", &self.counts).finish_non_exhaustive()
    }
}
