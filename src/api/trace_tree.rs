//! Assembles the spans of several nodes into trees, correcting for clock skew.
//!
//! ```no_run
//! # async fn example(client: tidings_api::ApiClient) -> Result<(), tidings_api::ClientError> {
//! let report = client.trace("4bf92f3577b34da6a3ce929d0e0e4736").await?;
//! for tree in tidings_api::trace_tree::join(&report.spans, &report.trace).trees {
//!     for row in tree.rows {
//!         println!("{}{}", "  ".repeat(row.depth), report.spans[row.span].record.name);
//!     }
//! }
//! # Ok(())
//! # }
//! ```

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidings_telemetry::trace::names::key;

use crate::NodeSpan;

/// The spans of one trace, arranged for display.
#[derive(Debug, PartialEq)]
pub struct Tree {
    /// Trace id as 32 hex digits.
    pub trace: String,
    /// Spans in depth-first order, siblings by start time.
    pub rows: Vec<Row>,
}

/// Position and timing of a span in a [`Tree`].
#[derive(Debug, PartialEq)]
pub struct Row {
    /// Index into the spans passed to [`join`].
    pub span: usize,
    /// Number of ancestors.
    pub depth: usize,
    /// Start in nanoseconds since the Unix epoch, adjusted to the clock of the root span's node.
    pub start: i128,
    /// Duration in nanoseconds.
    pub duration: i128,
    /// Whether the span's parent is missing.
    pub orphan: bool,
}

/// A trace and the traces that link to it.
#[derive(Debug, Default, PartialEq)]
pub struct Joined {
    /// The main trace, followed by the linked traces in order of their start.
    pub trees: Vec<Tree>,
    /// Offset added to each node's timestamps, in nanoseconds, by node id. Zero offsets are omitted.
    pub corrections: BTreeMap<String, i128>,
}

#[derive(Clone, Copy)]
struct Interval {
    start: i128,
    end: i128,
    /// It has failed, or lost to a hedge, and so may end before its children.
    is_abandoned: bool,
}

#[derive(Clone, Copy)]
struct Parent {
    span: usize,
    /// Offset applied to the parent's timestamps.
    shift: i128,
    /// The parent's interval, with the offset applied.
    within: Interval,
}

/// Formats nanoseconds as milliseconds.
pub fn millis(nanos: i128) -> String {
    format!("{:.3} ms", nanos as f64 / 1e6)
}

impl Tree {
    /// Returns the earliest start and the latest end, in nanoseconds since the Unix epoch.
    pub fn range(&self) -> (i128, i128) {
        let first = self.rows.iter().map(|row| row.start).min().unwrap_or_default();
        (first, self.rows.iter().map(|row| row.start + row.duration).max().unwrap_or(first))
    }

    /// Returns the span in another trace that this tree's root links to. `spans` must be the slice passed to [`join`].
    pub fn linked_to<'a>(&self, spans: &'a [NodeSpan]) -> Option<&'a NodeSpan> {
        let links = &spans[self.rows.first()?.span].record.links;
        spans
            .iter()
            .find(|span| links.iter().any(|link| link.trace == span.record.trace && link.span == span.record.span))
    }
}

impl Joined {
    /// Removes the linked traces, and returns how many there were. `spans` must be the slice passed to [`join`].
    pub fn hide_linked(&mut self, spans: &[NodeSpan]) -> usize {
        let linked = self.trees.len().saturating_sub(1);
        self.trees.truncate(1);
        let rows = || self.trees.iter().flat_map(|tree| &tree.rows);
        self.corrections.retain(|node, _| rows().any(|row| spans[row.span].node == *node));
        linked
    }
}

/// Builds a tree for each trace in `spans`, with the trace whose id is `main` first.
pub fn join(spans: &[NodeSpan], main: &str) -> Joined {
    let traces: BTreeSet<&str> = spans.iter().map(|span| span.record.trace.as_str()).collect();
    let mut traces: Vec<_> = traces.into_iter().collect();
    let first = |trace: &str| {
        let of_trace = spans.iter().filter(|span| span.record.trace == trace);
        of_trace.map(|span| span.record.start_unix_nanos).min()
    };
    traces.sort_by_key(|trace| (*trace != main, first(trace)));
    let mut joined = Joined::default();
    for trace in traces {
        let tree = TreeBuilder::new(spans, trace).tree(&mut joined.corrections);
        joined.trees.push(tree);
    }
    joined.corrections.retain(|_, shift| *shift != 0);
    joined
}

struct TreeBuilder<'a> {
    spans: &'a [NodeSpan],
    trace: &'a str,
    /// Span indexes by span id.
    by_id: HashMap<&'a str, usize>,
    /// Span indexes by parent id.
    children: HashMap<&'a str, Vec<usize>>,
    roots: Vec<usize>,
}

impl<'a> TreeBuilder<'a> {
    fn new(spans: &'a [NodeSpan], trace: &'a str) -> Self {
        let own = || spans.iter().enumerate().filter(|(_, span)| span.record.trace == trace);
        let by_id: HashMap<_, _> = own().map(|(index, span)| (span.record.span.as_str(), index)).collect();
        let mut children = HashMap::<_, Vec<_>>::new();
        let mut roots = Vec::new();
        // Only a faulty node sends duplicate ids. The last span wins.
        for (index, span) in own().filter(|(index, span)| by_id.get(span.record.span.as_str()) == Some(index)) {
            match span.record.parent.as_deref().filter(|parent| by_id.contains_key(parent)) {
                Some(parent) => children.entry(parent).or_default().push(index),
                None => roots.push(index),
            }
        }
        let start = |index: &usize| spans[*index].record.start_unix_nanos;
        // The announce comes first, regardless of other nodes' clocks.
        roots.sort_by_key(|index| (spans[*index].record.name != "announce", start(index)));
        for list in children.values_mut() {
            list.sort_by_key(start);
        }
        Self { spans, trace, by_id, children, roots }
    }

    /// Traverses depth-first, shifting any span that falls outside its parent on another node.
    fn tree(&self, corrections: &mut BTreeMap<String, i128>) -> Tree {
        let mut rows = Vec::with_capacity(self.by_id.len());
        let mut stack: Vec<(usize, usize, Option<Parent>)> =
            self.roots.iter().rev().map(|root| (*root, 0, None)).collect();
        while let Some((index, depth, parent)) = stack.pop() {
            let span = &self.spans[index];
            let known = corrections.get(&span.node).copied().unwrap_or_default();
            let shift = match parent {
                Some(Parent { span: parent, shift, .. }) if self.spans[parent].node == span.node => shift,
                Some(Parent { within, .. }) => shift(interval(span), within, known),
                None => known,
            };
            if known == 0 {
                corrections.insert(span.node.clone(), shift);
            }
            let own = interval(span);
            let own = Interval { start: own.start + shift, end: own.end + shift, ..own };
            let orphan = depth == 0 && span.record.parent.is_some() && span.record.name != "announce";
            rows.push(Row { span: index, depth, start: own.start, duration: own.end - own.start, orphan });
            let children = self.children.get(span.record.span.as_str()).into_iter().flatten();
            let parent = Parent { span: index, shift, within: own };
            stack.extend(children.rev().map(|child| (*child, depth + 1, Some(parent))));
        }
        Tree { trace: self.trace.to_owned(), rows }
    }
}

fn interval(span: &NodeSpan) -> Interval {
    let start = i128::from(span.record.start_unix_nanos);
    let has_lost = span.record.attributes.get(key::HEDGE).is_some_and(|hedge| hedge == "lost");
    Interval {
        start,
        end: start + i128::from(span.record.duration_nanos),
        is_abandoned: span.record.error.is_some() || has_lost,
    }
}

/// Returns the offset that puts a span inside its remote parent. Prefers the node's known offset, then zero, and
/// otherwise assumes symmetric network delay.
fn shift(own: Interval, within: Interval, known: i128) -> i128 {
    let fits =
        |shift: &i128| own.start + shift >= within.start && (own.end + shift <= within.end || within.is_abandoned);
    let spare = (within.end - within.start) - (own.end - own.start);
    let centred = within.start + (spare / 2).max(0) - own.start;
    [known, 0].into_iter().find(fits).unwrap_or(centred)
}
