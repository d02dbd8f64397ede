//! The last traces of this node, in memory, so that they can be looked at without a collector.

use std::time::{Duration, SystemTime};

use lru::LruCache;
use opentelemetry::trace::{SpanKind, Status, TraceId};
use opentelemetry::{KeyValue, Value};
use opentelemetry_sdk::trace::SpanData;

use super::names::{key, span};
use super::report::{TraceFilter, TraceParts, TraceSummary, Why, record};

/// The most traces that are kept, whatever their size.
const MAX_TRACES: usize = 8192;
/// The most spans that are kept of one trace.
const MAX_SPANS: usize = 512;
/// The most traces that are returned as linked to another one.
const MAX_LINKED: usize = 32;
/// Bytes that a trace takes besides its spans.
const OVERHEAD: usize = 256;

/// Traces up to a number of bytes. Half of it is for those that were slow or failed, so that ordinary ones do not displace
/// them. In each half, the trace that has had no new span for the longest time is dropped first.
pub(super) struct Ring {
    halves: [Half; 2],
    /// Bytes of a half.
    limit: usize,
    /// An announce that takes this long is slow.
    slow: Duration,
}

struct Half {
    traces: LruCache<TraceId, Kept>,
    bytes: usize,
}

/// What is kept of a trace.
pub(super) struct Kept {
    pub(super) spans: Vec<SpanData>,
    pub(super) why: Why,
    /// Spans that there was no room for.
    pub(super) left_out: usize,
    /// Bytes that the attributes, links and texts of the spans take.
    heap: usize,
}

impl Ring {
    /// An empty ring for this many bytes.
    pub(super) fn new(bytes: usize, slow: Duration) -> Self {
        let half = || Half { traces: LruCache::unbounded(), bytes: 0 };
        Self { halves: [half(), half()], limit: bytes / 2, slow }
    }

    /// Adds a span to its trace.
    pub(super) fn add(&mut self, span: SpanData) {
        let id = span.span_context.trace_id();
        let why = self.why(&span);
        let known = self.halves.iter_mut().find_map(|half| half.take(id));
        let mut kept = known.unwrap_or(Kept { spans: Vec::new(), why, left_out: 0, heap: 0 });
        kept.why = kept.why.max(why);
        if kept.spans.len() < MAX_SPANS {
            kept.heap += heap(&span);
            kept.spans.push(span);
        } else {
            kept.left_out += 1;
        }
        let half = &mut self.halves[usize::from(kept.why.is_remarkable())];
        half.bytes += kept.bytes();
        half.traces.put(id, kept);
        while half.bytes > self.limit || half.traces.len() > MAX_TRACES / 2 {
            let Some((_, oldest)) = half.traces.pop_lru() else { break };
            half.bytes -= oldest.bytes();
        }
    }

    fn why(&self, it: &SpanData) -> Why {
        let is_announce = it.name == span::ANNOUNCE;
        let slow = || it.end_time.duration_since(it.start_time).unwrap_or_default() >= self.slow;
        if matches!(it.status, Status::Error { .. }) {
            Why::Failed
        } else if is_announce && (slow() || text(it, key::AFTERWARDS).as_deref() == Some("slow")) {
            Why::Slow
        } else if is_announce {
            if it.parent_span_is_remote { Why::Probe } else { Why::Sampled }
        } else if it.parent_span_is_remote && it.span_kind == SpanKind::Server {
            Why::Part
        } else {
            Why::Cluster
        }
    }

    /// The traces that a filter selects, the newest first.
    pub(super) fn list(&self, filter: &TraceFilter) -> Vec<TraceSummary> {
        let all = self.halves.iter().flat_map(|half| half.traces.iter());
        let mut found: Vec<_> =
            all.filter(|(_, kept)| filter.selects(kept.why)).map(|(id, kept)| summary(*id, kept)).collect();
        found.sort_by_key(|trace| std::cmp::Reverse(trace.start_unix_nanos));
        found.truncate(filter.limit);
        found
    }

    /// The spans of a trace, and which traces have links to it.
    pub(super) fn parts(&self, id: TraceId) -> TraceParts {
        let mut spans: Vec<_> = self.get(id).into_iter().flat_map(|kept| &kept.spans).map(record).collect();
        spans.sort_by_key(|span| span.start_unix_nanos);
        let links_here = |kept: &Kept| {
            let mut links = kept.spans.iter().flat_map(|span| span.links.iter());
            links.any(|link| link.span_context.trace_id() == id)
        };
        let all = self.halves.iter().flat_map(|half| half.traces.iter());
        let linked = all.filter(|(_, kept)| links_here(kept)).map(|(id, _)| id.to_string());
        let left_out = self.get(id).map_or(0, |kept| kept.left_out);
        TraceParts { spans, left_out, linked: linked.take(MAX_LINKED).collect() }
    }

    fn get(&self, id: TraceId) -> Option<&Kept> {
        self.halves.iter().find_map(|half| half.traces.peek(&id))
    }

    /// How many traces there are, and the bytes that they take.
    pub(super) fn size(&self) -> (usize, usize) {
        self.halves.iter().fold((0, 0), |(traces, bytes), half| (traces + half.traces.len(), bytes + half.bytes))
    }
}

impl Half {
    fn take(&mut self, id: TraceId) -> Option<Kept> {
        let kept = self.traces.pop(&id)?;
        self.bytes -= kept.bytes();
        Some(kept)
    }
}

impl Kept {
    fn bytes(&self) -> usize {
        OVERHEAD + self.heap + self.spans.capacity() * size_of::<SpanData>()
    }

    /// The outermost span on this node.
    fn root(&self) -> Option<&SpanData> {
        let is_below_another =
            |it: &SpanData| self.spans.iter().any(|other| other.span_context.span_id() == it.parent_span_id);
        let announce = self.spans.iter().find(|it| it.name == span::ANNOUNCE);
        announce.or_else(|| self.spans.iter().filter(|it| !is_below_another(it)).min_by_key(|it| it.start_time))
    }
}

fn summary(id: TraceId, kept: &Kept) -> TraceSummary {
    let root = kept.root();
    let error = |it: &SpanData| match &it.status {
        Status::Error { description } => Some(description.to_string()),
        _ => None,
    };
    let failed = root.and_then(error).or_else(|| kept.spans.iter().find_map(error));
    let (start, end) = root.map_or((SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH), |it| (it.start_time, it.end_time));
    TraceSummary {
        id: id.to_string(),
        root: root.map(|it| it.name.to_string()).unwrap_or_default(),
        start_unix_nanos: super::report::unix_nanos(start),
        duration_nanos: super::report::nanos(end.duration_since(start).unwrap_or_default()),
        status: failed.unwrap_or_else(|| "ok".into()),
        why: kept.why,
        spans: kept.spans.len(),
    }
}

fn text(span: &SpanData, key: &str) -> Option<String> {
    span.attributes.iter().find(|pair| pair.key.as_str() == key).map(|pair| pair.value.as_str().into_owned())
}

/// What a span takes besides its own size. Names and keys are constants of the program.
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
