//! Joins spans of several nodes into trees, and corrects for the differences between the nodes' clocks.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::api::NodeSpan;

/// A trace.
#[derive(Debug, PartialEq)]
pub struct Tree {
    pub trace: String,
    /// From top to bottom.
    pub rows: Vec<Row>,
}

/// A span in its place.
#[derive(Debug, PartialEq)]
pub struct Row {
    /// Its position in the list of spans.
    pub span: usize,
    pub depth: usize,
    /// Nanoseconds since the Unix epoch by the clock of the first node.
    pub start: i128,
    pub took: i128,
    /// Its parent should be there but is not.
    pub orphan: bool,
}

/// All traces, the main one first, and what was added to the times of each node, in nanoseconds.
#[derive(Debug, Default, PartialEq)]
pub struct Joined {
    pub trees: Vec<Tree>,
    pub corrections: BTreeMap<String, i128>,
}

/// The times of a span.
#[derive(Clone, Copy)]
struct Interval {
    start: i128,
    end: i128,
    /// It failed, so that what it was waiting for may have taken longer.
    failed: bool,
}

/// The parent of a span.
#[derive(Clone, Copy)]
struct Above {
    span: usize,
    /// What was added to its times.
    shift: i128,
    /// Its times with that shift.
    within: Interval,
}

impl Tree {
    /// From the first start to the last end.
    pub fn range(&self) -> (i128, i128) {
        let first = self.rows.iter().map(|row| row.start).min().unwrap_or_default();
        (first, self.rows.iter().map(|row| row.start + row.took).max().unwrap_or(first))
    }

    /// The span of another trace that its first span links to.
    pub fn linked_to<'a>(&self, spans: &'a [NodeSpan]) -> Option<&'a NodeSpan> {
        let links = &spans[self.rows.first()?.span].record.links;
        spans
            .iter()
            .find(|span| links.iter().any(|link| link.trace == span.record.trace && link.span == span.record.span))
    }
}

/// Joins the spans of a trace and of those that have links to it.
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
        let tree = Joining::new(spans, trace).tree(&mut joined.corrections);
        joined.trees.push(tree);
    }
    joined.corrections.retain(|_, shift| *shift != 0);
    joined
}

struct Joining<'a> {
    spans: &'a [NodeSpan],
    trace: &'a str,
    /// Positions by span id.
    by_id: HashMap<&'a str, usize>,
    /// Positions by the id of their parent.
    below: HashMap<&'a str, Vec<usize>>,
    roots: Vec<usize>,
}

impl<'a> Joining<'a> {
    fn new(spans: &'a [NodeSpan], trace: &'a str) -> Self {
        let own = || spans.iter().enumerate().filter(|(_, span)| span.record.trace == trace);
        let by_id: HashMap<_, _> = own().map(|(at, span)| (span.record.span.as_str(), at)).collect();
        let (mut below, mut roots) = (HashMap::<_, Vec<_>>::new(), Vec::new());
        // Of spans with the same id, which only a broken node sends, the last counts.
        for (at, span) in own().filter(|(at, span)| by_id.get(span.record.span.as_str()) == Some(at)) {
            match span.record.parent.as_deref().filter(|parent| by_id.contains_key(parent)) {
                Some(parent) => below.entry(parent).or_default().push(at),
                None => roots.push(at),
            }
        }
        let start = |at: &usize| spans[*at].record.start_unix_nanos;
        // The announce itself comes first, whatever the clocks of other nodes say.
        roots.sort_by_key(|at| (spans[*at].record.name != "announce", start(at)));
        below.values_mut().for_each(|list| list.sort_by_key(start));
        Self { spans, trace, by_id, below, roots }
    }

    /// Walks down from each root. If the parent of a span is on another node and would not enclose it, the span is shifted.
    fn tree(&self, corrections: &mut BTreeMap<String, i128>) -> Tree {
        let mut rows = Vec::with_capacity(self.by_id.len());
        let mut stack: Vec<(usize, usize, Option<Above>)> =
            self.roots.iter().rev().map(|root| (*root, 0, None)).collect();
        while let Some((at, depth, above)) = stack.pop() {
            let span = &self.spans[at];
            let known = corrections.get(&span.node).copied().unwrap_or_default();
            let shift = match above {
                Some(Above { span: above, shift, .. }) if self.spans[above].node == span.node => shift,
                Some(Above { within, .. }) => shift(interval(span), within, known),
                None => known,
            };
            if known == 0 {
                corrections.insert(span.node.clone(), shift);
            }
            let own = interval(span);
            let own = Interval { start: own.start + shift, end: own.end + shift, ..own };
            let orphan = depth == 0 && span.record.parent.is_some() && span.record.name != "announce";
            rows.push(Row { span: at, depth, start: own.start, took: own.end - own.start, orphan });
            let children = self.below.get(span.record.span.as_str()).into_iter().flatten();
            let above = Above { span: at, shift, within: own };
            stack.extend(children.rev().map(|child| (*child, depth + 1, Some(above))));
        }
        Tree { trace: self.trace.to_owned(), rows }
    }
}

fn interval(span: &NodeSpan) -> Interval {
    let start = i128::from(span.record.start_unix_nanos);
    Interval { start, end: start + i128::from(span.record.duration_nanos), failed: span.record.error.is_some() }
}

/// What to add to the times of a span so that it lies within its parent on another node: the known correction of its own
/// node, or nothing, if one of these is enough; otherwise as if request and reply had taken equally long on their way.
fn shift(own: Interval, within: Interval, known: i128) -> i128 {
    let fits = |shift: &i128| own.start + shift >= within.start && (own.end + shift <= within.end || within.failed);
    let spare = (within.end - within.start) - (own.end - own.start);
    let centred = within.start + (spare / 2).max(0) - own.start;
    [known, 0].into_iter().find(fits).unwrap_or(centred)
}
