//! What the ring keeps, and that it stays within its bounds.

use std::sync::Arc;

use opentelemetry::trace::{SpanContext, SpanId, TraceFlags, TraceState};
use opentelemetry_sdk::trace::{SpanEvents, SpanLinks};

use super::super::queue::Queue;
use super::*;

const MEBI: usize = 1 << 20;

/// A span that begins as many seconds after the Unix epoch as the number of its trace.
fn of(trace: u128, id: u64, name: &'static str, millis: u64) -> SpanData {
    let start = SystemTime::UNIX_EPOCH + Duration::from_secs(trace as u64);
    SpanData {
        span_context: SpanContext::new(
            TraceId::from(trace),
            SpanId::from(id),
            TraceFlags::SAMPLED,
            false,
            TraceState::NONE,
        ),
        parent_span_id: if name == span::ANNOUNCE { SpanId::INVALID } else { SpanId::from(1) },
        parent_span_is_remote: false,
        span_kind: if name == span::ANNOUNCE { SpanKind::Server } else { SpanKind::Internal },
        name: name.into(),
        start_time: start,
        end_time: start + Duration::from_millis(millis),
        attributes: vec![KeyValue::new(key::CLIENT, "keyed-0123456789abcdef".to_owned()), KeyValue::new(key::PEERS, 7)],
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: opentelemetry::InstrumentationScope::default(),
    }
}

fn announce(ring: &mut Ring, trace: u128, millis: u64) {
    ring.add(of(trace, 2, span::ADMIT, 1));
    ring.add(of(trace, 1, span::ANNOUNCE, millis));
}

fn ring(bytes: usize) -> Ring {
    Ring::new(bytes, Duration::from_millis(250))
}

fn list(ring: &Ring, slow: bool, failed: bool) -> Vec<(u64, Why)> {
    let listed = ring.list(&TraceFilter { slow, failed, limit: 1000 });
    listed.into_iter().map(|trace| (trace.start_unix_nanos / 1_000_000_000, trace.why)).collect()
}

/// What the values really take, by their capacities.
fn measured(ring: &Ring) -> usize {
    let spans =
        |kept: &Kept| kept.spans.capacity() * size_of::<SpanData>() + kept.spans.iter().map(heap).sum::<usize>();
    ring.halves.iter().flat_map(|half| half.traces.iter()).map(|(_, kept)| spans(kept) + OVERHEAD).sum()
}

#[test]
fn after_a_million_sampled_announces_the_ring_is_within_its_bound() {
    let mut ring = ring(MEBI);
    for trace in 1..=1_000_000 {
        ring.add(of(trace, 1, span::ANNOUNCE, 1));
    }
    let (traces, bytes) = ring.size();
    assert_eq!(bytes, measured(&ring));
    assert!(bytes <= MEBI / 2, "{bytes}");
    // Half of it is for slow and failed ones, and the rest is full.
    assert!(bytes > MEBI / 2 - 8192 && traces > 100, "{traces} traces of {bytes} bytes");
    assert_eq!(list(&ring, false, false)[0], (1_000_000, Why::Sampled));
}

#[test]
fn small_traces_are_bounded_by_their_number() {
    let mut ring = ring(64 * MEBI);
    for trace in 1..=2 * MAX_TRACES as u128 {
        announce(&mut ring, trace, 1);
        announce(&mut ring, 1_000_000 + trace, 500);
    }
    // The last slow trace was ordinary at first, and displaced an ordinary one.
    assert_eq!(ring.size().0, MAX_TRACES - 1);
}

#[test]
fn a_trace_with_countless_spans_is_cut_and_says_so() {
    let mut ring = ring(8 * MEBI);
    for id in 2..10_000 {
        ring.add(of(1, id, span::ADMIT, 1));
    }
    let parts = ring.parts(TraceId::from(1));
    assert_eq!((parts.spans.len(), parts.left_out), (MAX_SPANS, 9_998 - MAX_SPANS));
    // One that does not fit at all is not kept, and does no harm.
    let mut tiny = Ring::new(1024, Duration::from_secs(1));
    announce(&mut tiny, 1, 1);
    assert_eq!(tiny.size(), (0, 0));
}

#[test]
fn ordinary_traces_displace_no_slow_and_no_failed_ones() {
    let mut ring = ring(MEBI);
    announce(&mut ring, 1, 250);
    let mut failed = of(2, 1, span::ANNOUNCE, 1);
    failed.status = Status::error("no_holder");
    ring.add(failed);
    // A slow one is ordinary until its root has ended; a later span of it changes nothing.
    ring.add(of(1, 3, span::REPLY, 1));
    for trace in 3..5_000 {
        announce(&mut ring, trace, 1);
    }
    assert_eq!(list(&ring, true, false), [(1, Why::Slow)]);
    assert_eq!(list(&ring, false, true), [(2, Why::Failed)]);
    assert_eq!(list(&ring, true, true), [(2, Why::Failed), (1, Why::Slow)]);
    assert_eq!(ring.parts(TraceId::from(1)).spans.len(), 3);
    let statuses = ring.list(&TraceFilter { slow: true, failed: true, limit: 1 });
    assert_eq!((statuses.len(), statuses[0].status.as_str()), (1, "no_holder"));
    assert_eq!(ring.size().1, measured(&ring));
}

#[test]
fn a_batch_is_found_by_the_announce_that_it_links_to() {
    let mut ring = ring(MEBI);
    announce(&mut ring, 1, 1);
    let mut batch = of(9, 5, span::REPLICATE, 3);
    let to = SpanContext::new(TraceId::from(1), SpanId::from(1), TraceFlags::SAMPLED, true, TraceState::NONE);
    batch.links.links.push(opentelemetry::trace::Link::with_context(to));
    ring.add(batch);
    let parts = ring.parts(TraceId::from(1));
    assert_eq!(parts.linked, [TraceId::from(9).to_string()]);
    let linked = ring.parts(TraceId::from(9));
    assert_eq!(linked.spans[0].links[0].trace, TraceId::from(1).to_string());
    assert_eq!(list(&ring, false, false), [(9, Why::Cluster), (1, Why::Sampled)]);
}

#[test]
fn spans_are_kept_with_and_without_an_export() {
    for exported in [true, false] {
        let queue = Arc::new(Queue::new(64, 2, Some(ring(MEBI)), exported));
        for id in 1..4 {
            queue.push(super::super::queue::Record::Sdk(Box::new(of(1, id, span::ADMIT, 1))));
        }
        assert_eq!(queue.recent(|ring| ring.parts(TraceId::from(1)).spans.len()), Some(3));
        let waiting = || queue.counts().waiting.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(waiting(), if exported { 3 } else { 0 });
        assert_eq!(queue.take(true).map(|spans| spans.len()), exported.then_some(2));
    }
    assert_eq!(Queue::new(8, 8, None, true).recent(|_| ()), None);
}
