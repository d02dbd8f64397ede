//! In-memory buffer of recent traces, for inspection without a collector.

use std::time::{Duration, SystemTime};

use lru::LruCache;
use opentelemetry::trace::{SpanKind, Status, TraceId};
use opentelemetry::{KeyValue, Value};
use opentelemetry_sdk::trace::SpanData;

use super::names::{key, span};
use super::report::{TraceFilter, TraceParts, TraceReason, TraceSummary, record};

/// Maximum number of buffered traces, regardless of size.
const MAX_TRACES: usize = 8192;
/// Maximum number of spans per trace.
const MAX_SPANS: usize = 512;
/// Maximum number of linked traces returned by a lookup.
const MAX_LINKED: usize = 32;
/// Bookkeeping bytes charged per trace.
const OVERHEAD: usize = 256;

/// A size-bounded trace buffer. Half is reserved for slow and failed traces, so that ordinary ones cannot evict them.
/// Each half evicts its least recently updated trace first.
pub(super) struct TraceBuffer {
    halves: [Half; 2],
    /// Capacity of each half, in bytes.
    limit: usize,
    /// Latency threshold for slow announces.
    slow: Duration,
}

struct Half {
    traces: LruCache<TraceId, BufferedTrace>,
    bytes: usize,
}

pub(super) struct BufferedTrace {
    pub(super) spans: Vec<SpanData>,
    pub(super) reason: TraceReason,
    /// Number of spans dropped because of [`MAX_SPANS`].
    pub(super) dropped_spans: usize,
    /// Heap bytes used by the spans' attributes, links and events.
    heap: usize,
}

impl TraceBuffer {
    /// Creates a buffer with a total capacity of `bytes`.
    pub(super) fn new(bytes: usize, slow: Duration) -> Self {
        let half = || Half { traces: LruCache::unbounded(), bytes: 0 };
        Self { halves: [half(), half()], limit: bytes / 2, slow }
    }

    /// Adds a span to its trace.
    pub(super) fn add(&mut self, span: SpanData) {
        let id = span.span_context.trace_id();
        let reason = self.reason(&span);
        let known = self.halves.iter_mut().find_map(|half| half.take(id));
        let mut entry = known.unwrap_or(BufferedTrace { spans: Vec::new(), reason, dropped_spans: 0, heap: 0 });
        entry.reason = entry.reason.max(reason);
        if entry.spans.len() < MAX_SPANS {
            entry.heap += heap(&span);
            entry.spans.push(span);
        } else {
            entry.dropped_spans += 1;
        }
        let half = &mut self.halves[usize::from(entry.reason.is_slow_or_failed())];
        half.bytes += entry.bytes();
        half.traces.put(id, entry);
        while half.bytes > self.limit || half.traces.len() > MAX_TRACES / 2 {
            let Some((_, oldest)) = half.traces.pop_lru() else { break };
            half.bytes -= oldest.bytes();
        }
    }

    fn reason(&self, it: &SpanData) -> TraceReason {
        let is_announce = it.name == span::ANNOUNCE;
        let slow = || it.end_time.duration_since(it.start_time).unwrap_or_default() >= self.slow;
        if matches!(it.status, Status::Error { .. }) {
            TraceReason::Failed
        } else if is_announce && (slow() || text(it, key::SAMPLING_REASON).as_deref() == Some("slow")) {
            TraceReason::Slow
        } else if is_announce {
            if it.parent_span_is_remote { TraceReason::Probe } else { TraceReason::Sampled }
        } else if it.parent_span_is_remote && it.span_kind == SpanKind::Server {
            TraceReason::Part
        } else {
            TraceReason::Cluster
        }
    }

    /// Returns the matching traces, newest first.
    pub(super) fn list(&self, filter: &TraceFilter) -> Vec<TraceSummary> {
        let all = self.halves.iter().flat_map(|half| half.traces.iter());
        let mut found: Vec<_> =
            all.filter(|(_, entry)| filter.selects(entry.reason)).map(|(id, entry)| summary(*id, entry)).collect();
        found.sort_by_key(|trace| std::cmp::Reverse(trace.start_unix_nanos));
        found.truncate(filter.limit);
        found
    }

    /// Returns the spans of a trace and the IDs of traces that link to it.
    pub(super) fn parts(&self, id: TraceId) -> TraceParts {
        let mut spans: Vec<_> = self.get(id).into_iter().flat_map(|entry| &entry.spans).map(record).collect();
        spans.sort_by_key(|span| span.start_unix_nanos);
        let links_here = |entry: &BufferedTrace| {
            let mut links = entry.spans.iter().flat_map(|span| span.links.iter());
            links.any(|link| link.span_context.trace_id() == id)
        };
        let all = self.halves.iter().flat_map(|half| half.traces.iter());
        let linked = all.filter(|(_, entry)| links_here(entry)).map(|(id, _)| id.to_string());
        let dropped_spans = self.get(id).map_or(0, |entry| entry.dropped_spans);
        TraceParts { spans, dropped_spans, linked: linked.take(MAX_LINKED).collect() }
    }

    fn get(&self, id: TraceId) -> Option<&BufferedTrace> {
        self.halves.iter().find_map(|half| half.traces.peek(&id))
    }

    /// Returns the number of traces and their size in bytes.
    #[cfg(test)]
    pub(super) fn size(&self) -> (usize, usize) {
        self.halves.iter().fold((0, 0), |(traces, bytes), half| (traces + half.traces.len(), bytes + half.bytes))
    }
}

impl Half {
    fn take(&mut self, id: TraceId) -> Option<BufferedTrace> {
        let entry = self.traces.pop(&id)?;
        self.bytes -= entry.bytes();
        Some(entry)
    }
}

impl BufferedTrace {
    fn bytes(&self) -> usize {
        OVERHEAD + self.heap + self.spans.capacity() * size_of::<SpanData>()
    }

    /// The outermost span on this node.
    fn root(&self) -> Option<&SpanData> {
        let has_local_parent =
            |it: &SpanData| self.spans.iter().any(|other| other.span_context.span_id() == it.parent_span_id);
        let announce = self.spans.iter().find(|it| it.name == span::ANNOUNCE);
        announce.or_else(|| self.spans.iter().filter(|it| !has_local_parent(it)).min_by_key(|it| it.start_time))
    }
}

fn summary(id: TraceId, entry: &BufferedTrace) -> TraceSummary {
    let root = entry.root();
    let error = |it: &SpanData| match &it.status {
        Status::Error { description } => Some(description.to_string()),
        _ => None,
    };
    let failed = root.and_then(error).or_else(|| entry.spans.iter().find_map(error));
    let (start, end) = root.map_or((SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH), |it| (it.start_time, it.end_time));
    TraceSummary {
        id: id.to_string(),
        root: root.map(|it| it.name.to_string()).unwrap_or_default(),
        start_unix_nanos: super::report::unix_nanos(start),
        duration_nanos: super::report::nanos(end.duration_since(start).unwrap_or_default()),
        status: failed.unwrap_or_else(|| "ok".into()),
        reason: entry.reason,
        spans: entry.spans.len(),
    }
}

fn text(span: &SpanData, key: &str) -> Option<String> {
    span.attributes.iter().find(|pair| pair.key.as_str() == key).map(|pair| pair.value.as_str().into_owned())
}

/// Returns a span's heap usage. Names and keys are static strings and cost nothing.
fn heap(span: &SpanData) -> usize {
    let value = |pair: &KeyValue| match &pair.value {
        Value::String(text) => text.as_str().len(),
        // No span has arrays.
        _ => 0,
    };
    let attributes =
        |list: &Vec<KeyValue>| list.capacity() * size_of::<KeyValue>() + list.iter().map(value).sum::<usize>();
    let links = span.links.links.capacity() * size_of::<opentelemetry::trace::Link>();
    let events = span.events.iter().map(|event| size_of_val(event) + attributes(&event.attributes)).sum::<usize>();
    attributes(&span.attributes) + links + events
}

#[cfg(test)]
mod tests;
