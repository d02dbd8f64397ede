//! Waterfalls of spans whose clocks differ.

use std::collections::BTreeMap;

use super::*;
use tidings_common::telemetry::trace::{SpanLink, SpanRecord, SpanRole};
use tidings_node::ops::trace_tree::join;

const MILLI: u64 = 1_000_000;
const EPOCH: u64 = 1_700_000_000_000 * MILLI;

/// A span with times in milliseconds after [`EPOCH`], by the clock of its node.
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

/// An announce at eu-1 that eu-2 answers, whose clock is off by some milliseconds.
fn forwarded(off: i64) -> Vec<NodeSpan> {
    vec![
        // In no order.
        span("eu-2", "t", "d", Some("c"), "partition.announce", [4 + off, 5 + off]),
        span("eu-2", "t", "c", Some("b"), "call", [3 + off, 7 + off]),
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
                let inside = row.start >= above.start && row.start + row.took <= above.start + above.took;
                assert!(inside, "{row:?} in {above:?}");
            }
        }
    }
}

#[test]
fn clocks_that_agree_are_left_alone() {
    let spans = forwarded(0);
    let joined = join(&spans, "t");
    let order: Vec<_> = joined.trees[0].rows.iter().map(|row| (row.span, row.depth, row.orphan)).collect();
    assert_eq!(order, [(2, 0, false), (3, 1, false), (1, 2, false), (0, 3, false)]);
    assert_eq!(joined.corrections, BTreeMap::new());
    check_inside(&spans, &joined);
}

#[test]
fn a_clock_that_is_off_is_corrected_so_that_children_lie_within_their_parents() {
    for off in [-5000, -4, 4, 86_400_000] {
        let spans = forwarded(off);
        let joined = join(&spans, "t");
        check_inside(&spans, &joined);
        let shift = joined.corrections["eu-2"];
        // The call took 8 ms, of which eu-2 has 4: it began after 2.
        assert_eq!(shift, i128::from(-off) * i128::from(MILLI), "{off}");
    }
}

#[test]
fn a_batch_that_links_to_the_announce_has_the_same_correction() {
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
fn an_answer_that_came_too_late_is_not_squeezed_into_the_call_that_gave_up() {
    let mut spans = forwarded(0);
    spans[1].record.duration_nanos = 500 * MILLI;
    spans[3].record.error = Some("timeout".into());
    let joined = join(&spans, "t");
    assert!(joined.corrections.is_empty(), "{joined:?}");
}

#[test]
fn what_is_missing_or_broken_is_shown_all_the_same() {
    let mut spans = forwarded(0);
    // The calling span was lost.
    spans.remove(3);
    let joined = join(&spans, "t");
    let depths: Vec<_> = joined.trees[0].rows.iter().map(|row| (row.depth, row.orphan)).collect();
    assert_eq!(depths, [(0, false), (0, true), (1, false)]);
    assert!(text(&spans, &joined).contains("its parent is missing"));
    // Spans that are each other's parents are left out, and the command does not hang.
    let circle = [span("eu-1", "t", "a", Some("b"), "x", [0, 1]), span("eu-1", "t", "b", Some("a"), "x", [0, 1])];
    assert_eq!(join(&circle, "t").trees[0].rows, []);
    assert_eq!(join(&[], "t"), Joined::default());
}

#[test]
fn a_waterfall_is_aligned() {
    let spans = forwarded(0);
    let text = super::text(&spans, &join(&spans, "t"));
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines[0], "Trace t, 10.000 ms");
    assert_eq!(
        lines[1..],
        [
            "SPAN                      NODE  REGION        AT       TOOK",
            "announce                  eu-1  eu      0.000 ms  10.000 ms  |########################################|",
            "  call                    eu-1  eu      1.000 ms   8.000 ms  |    ################################    |",
            "    call                  eu-2  eu      3.000 ms   4.000 ms  |            ################            |",
            "      partition.announce  eu-2  eu      4.000 ms   1.000 ms  |                ####                    |",
        ]
    );
}
