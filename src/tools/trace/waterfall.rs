//! Renders a trace as a text waterfall, one line per span.

use tidings_api::NodeSpan;
use tidings_api::trace_tree::{Joined, Row, Tree, millis};

use crate::output::aligned_columns;

const BAR_WIDTH: i128 = 40;
const SUMMARY_WIDTH: usize = 110;

/// Renders every tree under its own heading, followed by any clock corrections.
pub fn text(spans: &[NodeSpan], joined: &Joined) -> String {
    let Some(origin) = joined.trees.first().and_then(|tree| tree.rows.first()).map(|row| row.start) else {
        return String::new();
    };
    let mut out = Vec::new();
    for (at, tree) in joined.trees.iter().enumerate() {
        let (first, last) = tree.range();
        let mut text = heading(spans, tree, at == 0, last - first);
        if at == 0 {
            text += &request_summary(spans, tree);
        }
        text += &table(spans, tree, origin);
        out.push(text);
    }
    let mut text = out.join("\n");
    for (node, shift) in &joined.corrections {
        let by = millis(shift.abs());
        let direction = if *shift < 0 { "earlier" } else { "later" };
        text += &format!("\nTimestamps of {node} are shifted {by} {direction} to correct for clock skew.\n");
    }
    text
}

fn heading(spans: &[NodeSpan], tree: &Tree, main: bool, duration: i128) -> String {
    let Some(root) = tree.rows.first().map(|row| &spans[row.span]) else { return String::new() };
    if main {
        return format!("Trace {}, {}\n", tree.trace, millis(duration));
    }
    let to = tree.linked_to(spans).map(|span| format!("{} of {}", span.record.name, span.node));
    let to = to.unwrap_or_else(|| "the trace above".into());
    format!("Trace {}, {}: {}, with a link to {to}\n", tree.trace, millis(duration), root.record.name)
}

/// Lists the attributes of the root span, which has too many for its row, and explains any refusal or warning.
fn request_summary(spans: &[NodeSpan], tree: &Tree) -> String {
    let mut lines: Vec<String> = Vec::new();
    for attribute in tree.rows.first().map(|root| attributes(&spans[root.span])).unwrap_or_default() {
        match lines.last_mut().filter(|line| line.len() + attribute.len() < SUMMARY_WIDTH) {
            Some(line) => *line += &format!(" {attribute}"),
            None => lines.push(format!("  {attribute}")),
        }
    }
    let explanations = tree.rows.iter().flat_map(|row| spans[row.span].explanations());
    lines.into_iter().chain(explanations.map(|text| format!("  {text}"))).map(|line| line + "\n").collect()
}

fn attributes(span: &NodeSpan) -> Vec<String> {
    span.shown_attributes().into_iter().map(|(key, value)| format!("{key}={value}")).collect()
}

fn table(spans: &[NodeSpan], tree: &Tree, origin: i128) -> String {
    let range = tree.range();
    let rows = tree.rows.iter().map(|row| {
        let span = &spans[row.span];
        let name = "  ".repeat(row.depth) + &span.record.name;
        let timeline = bar(row, range) + &remarks(span, row);
        [name, span.node.clone(), span.region.clone(), millis(row.start - origin), millis(row.duration), timeline]
    });
    aligned_columns(&["SPAN", "NODE", "REGION", "START", "DURATION", "TIMELINE"], &rows.collect::<Vec<_>>(), &[3, 4])
}

/// Draws a span's position in the time range, at least one character wide.
fn bar(row: &Row, (first, last): (i128, i128)) -> String {
    let whole = (last - first).max(1);
    let from = ((row.start - first) * BAR_WIDTH / whole).clamp(0, BAR_WIDTH - 1);
    let to = (((row.start + row.duration - first) * BAR_WIDTH + whole - 1) / whole).clamp(from + 1, BAR_WIDTH);
    let [before, during, after] =
        [from, to - from, BAR_WIDTH - to].map(|count| usize::try_from(count).unwrap_or_default());
    format!("|{}{}{}|", " ".repeat(before), "#".repeat(during), " ".repeat(after))
}

fn remarks(span: &NodeSpan, row: &Row) -> String {
    let failed = span.record.error.as_ref().map(|error| format!("  failed: {error}"));
    let orphan = row.orphan.then(|| "  parent span missing".to_owned());
    let attributes = Some(attributes(span)).filter(|list| row.depth > 0 && !list.is_empty());
    failed.into_iter().chain(orphan).chain(attributes.map(|list| format!("  {}", list.join(" ")))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidings_api::trace_tree::join;
    use tidings_telemetry::trace::{SpanLink, SpanRecord, SpanRole};

    use super::*;

    const MILLI: u64 = 1_000_000;
    const EPOCH: u64 = 1_700_000_000_000 * MILLI;

    /// Builds a span. Its start and end are in milliseconds after [`EPOCH`], on the node's own clock.
    fn span(node: &str, trace: &str, id: &str, parent: Option<&str>, name: &str, at: [i64; 2]) -> NodeSpan {
        let [start, end] = at;
        let record = SpanRecord {
            trace: trace.into(),
            span: id.into(),
            parent: parent.map(Into::into),
            name: name.into(),
            kind: SpanRole::Internal,
            start_unix_nanos: EPOCH.saturating_add_signed(start * MILLI as i64),
            duration_nanos: (end - start) as u64 * MILLI,
            error: None,
            attributes: BTreeMap::new(),
            links: Vec::new(),
        };
        NodeSpan { node: node.into(), region: node[..2].into(), version: "1".into(), record }
    }

    /// An announce that eu-1 forwards to eu-2, whose clock is ahead by `skew` milliseconds.
    fn forwarded(skew: i64) -> Vec<NodeSpan> {
        vec![
            // Deliberately out of order.
            span("eu-2", "t", "d", Some("c"), "partition.announce", [4 + skew, 5 + skew]),
            span("eu-2", "t", "c", Some("b"), "call", [3 + skew, 7 + skew]),
            span("eu-1", "t", "a", Some("probe"), "announce", [0, 10]),
            span("eu-1", "t", "b", Some("a"), "call", [1, 9]),
        ]
    }

    fn check_inside(spans: &[NodeSpan], joined: &Joined) {
        for tree in &joined.trees {
            for row in &tree.rows {
                let parent = spans[row.span].record.parent.as_deref();
                let above = tree.rows.iter().find(|above| Some(spans[above.span].record.span.as_str()) == parent);
                if let Some(above) = above {
                    assert_eq!(row.depth, above.depth + 1);
                    let inside = row.start >= above.start && row.start + row.duration <= above.start + above.duration;
                    assert!(inside, "{row:?} in {above:?}");
                }
            }
        }
    }

    #[test]
    fn synchronized_clocks_need_no_correction() {
        let spans = forwarded(0);
        let joined = join(&spans, "t");
        let order: Vec<_> = joined.trees[0].rows.iter().map(|row| (row.span, row.depth, row.orphan)).collect();
        assert_eq!(order, [(2, 0, false), (3, 1, false), (1, 2, false), (0, 3, false)]);
        assert_eq!(joined.corrections, BTreeMap::new());
        check_inside(&spans, &joined);
    }

    #[test]
    fn corrects_clock_skew() {
        for skew in [-5000, -4, 4, 86_400_000] {
            let spans = forwarded(skew);
            let joined = join(&spans, "t");
            check_inside(&spans, &joined);
            let shift = joined.corrections["eu-2"];
            // The 4 ms span is centred in the 8 ms call, which is its true position.
            assert_eq!(shift, i128::from(-skew) * i128::from(MILLI), "{skew}");
        }
    }

    #[test]
    fn linked_trace_gets_same_correction() {
        let mut spans = forwarded(1000);
        let mut batch = span("eu-2", "r", "e", None, "replicate", [1008, 1030]);
        batch.record.links = vec![SpanLink { trace: "t".into(), span: "d".into() }];
        spans.insert(0, batch);
        let joined = join(&spans, "t");
        let traces: Vec<_> = joined.trees.iter().map(|tree| tree.trace.as_str()).collect();
        assert_eq!(traces, ["t", "r"]);
        assert_eq!(joined.trees[1].rows[0].start, i128::from(EPOCH + 8 * MILLI));
        let text = super::text(&spans, &joined);
        assert!(text.contains("replicate, with a link to partition.announce of eu-2"), "{text}");
    }

    #[test]
    fn child_may_outlast_failed_parent() {
        let mut spans = forwarded(0);
        spans[1].record.duration_nanos = 500 * MILLI;
        spans[3].record.error = Some("timeout".into());
        let joined = join(&spans, "t");
        assert!(joined.corrections.is_empty(), "{joined:?}");
    }

    #[test]
    fn tolerates_orphans_and_cycles() {
        let mut spans = forwarded(0);
        // The calling span was lost.
        spans.remove(3);
        let joined = join(&spans, "t");
        let depths: Vec<_> = joined.trees[0].rows.iter().map(|row| (row.depth, row.orphan)).collect();
        assert_eq!(depths, [(0, false), (0, true), (1, false)]);
        assert!(text(&spans, &joined).contains("parent span missing"));
        // Spans in a parent cycle are omitted.
        let circle = [span("eu-1", "t", "a", Some("b"), "x", [0, 1]), span("eu-1", "t", "b", Some("a"), "x", [0, 1])];
        assert_eq!(join(&circle, "t").trees[0].rows, []);
        assert_eq!(join(&[], "t"), Joined::default());
    }

    #[test]
    fn waterfall_columns_are_aligned() {
        let spans = forwarded(0);
        let text = super::text(&spans, &join(&spans, "t"));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[0], "Trace t, 10.000 ms");
        let expected = [
            "SPAN                      NODE  REGION     START   DURATION  TIMELINE",
            "announce                  eu-1  eu      0.000 ms  10.000 ms  |########################################|",
            "  call                    eu-1  eu      1.000 ms   8.000 ms  |    ################################    |",
            "    call                  eu-2  eu      3.000 ms   4.000 ms  |            ################            |",
            "      partition.announce  eu-2  eu      4.000 ms   1.000 ms  |                ####                    |",
        ];
        assert_eq!(lines[1..], expected);
    }
}
