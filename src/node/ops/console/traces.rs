//! The last traces, and one of them as a waterfall.

use maud::{Markup, html};

use super::format::{count, time};
use crate::ops::api::{ListedTrace, NodeSpan, TraceReport, TracesReport};
use crate::ops::trace_tree::{self, Row, Tree};

/// Units of the width of a bar.
const WIDTH: i128 = 1000;
/// The least width of a bar, so that it can be seen.
const LEAST: i128 = 4;

/// The list that a query selects.
pub(super) fn list(query: &str, found: Result<&TracesReport, String>) -> Markup {
    html! {
        h1 { "Traces" }
        p {
            "The last announces that were sampled, slow or failed, and what the cluster did. "
            @for (text, of) in [("All", ""), ("Slow", "slow"), ("Failed", "failed")] {
                a #{ "all" (of) } href={ "/console/traces" @if !of.is_empty() { "?" (of) } } aria-current=[(query == of).then_some("true")] { (text) }
                " "
            }
        }
        @match found {
            Err(why) => p.note role="status" { (why) },
            Ok(report) => {
                (absent(&report.missing, &report.not_kept))
                @if report.traces.is_empty() {
                    p { "There are none yet. Sampled are those that telemetry.sample_ratio says." }
                } @else {
                    table.cards {
                        caption.skip { "Traces, the newest first" }
                        thead { tr { @for name in ["Started", "Trace", "What", "Node", "Took", "Status", "Kept as"] { th scope="col" { (name) } } } }
                        tbody { @for trace in &report.traces { (row(trace)) } }
                    }
                }
            }
        }
    }
}

fn row(ListedTrace { node, nodes, trace }: &ListedTrace) -> Markup {
    let short = trace.id.get(..8).unwrap_or(&trace.id);
    html! {
        tr {
            th scope="row" { (time(trace.start_unix_nanos / 1_000_000)) }
            td data-label="Trace" { a #{ "t" (trace.id) } href={ "/console/traces/" (trace.id) } { code { (short) } } }
            td data-label="What" { (trace.root) }
            td data-label="Node" { (node) @if nodes.len() > 1 { " and " (nodes.len() - 1) " more" } }
            td data-label="Took" { (millis(trace.duration_nanos.into())) }
            td data-label="Status" class=[(trace.status != "ok").then_some("bad")] { (trace.status) }
            td data-label="Kept as" { (trace.why.as_str()) }
        }
    }
}

/// One trace, and below it those that have links to it.
pub(super) fn one(found: &Result<TraceReport, String>) -> Markup {
    let report = match found {
        Ok(report) => report,
        Err(why) => return html! { h1 { "Trace" } p.note role="status" { (why) } },
    };
    let joined = trace_tree::join(&report.spans, &report.trace);
    let origin = joined.trees.first().and_then(|tree| tree.rows.first()).map_or(0, |row| row.start);
    html! {
        h1 { "Trace " code { (report.trace) } }
        (absent(&report.missing, &report.not_kept))
        @if report.left_out > 0 { p.note { (count(report.left_out as u64)) " spans were not kept, as the trace is too large." } }
        @for tree in &joined.trees {
            @if tree.trace != report.trace {
                h2 { (linked(tree, &report.spans)) }
            }
            (waterfall(tree, &report.spans, origin))
        }
        @for (node, shift) in &joined.corrections {
            p.muted {
                "Times of " (node) " are shown " (millis(shift.abs())) " " (if *shift < 0 { "earlier" } else { "later" })
                " than its own clock says, so that its spans lie within those that caused them."
            }
        }
    }
}

/// The heading of a trace below the main one.
fn linked(tree: &Tree, spans: &[NodeSpan]) -> String {
    let name = tree.rows.first().map_or("", |row| &spans[row.span].record.name);
    match tree.linked_to(spans) {
        Some(cause) => format!("{name}, caused by {} of {}", cause.record.name, cause.node),
        None => name.to_owned(),
    }
}

fn waterfall(tree: &Tree, spans: &[NodeSpan], origin: i128) -> Markup {
    let range = tree.range();
    html! {
        div.scroll tabindex="0" role="region" aria-label="Spans" {
            table.waterfall {
                thead { tr { @for name in ["Span", "Node", "At", "Took", "When"] { th scope="col" { (name) } } } }
                tbody {
                    @for row in &tree.rows {
                        @let span = &spans[row.span];
                        tr {
                            th scope="row" { ("\u{a0}".repeat(row.depth * 3)) (span.record.name) }
                            td { (span.node) }
                            td { (millis(row.start - origin)) }
                            td { (millis(row.took)) }
                            td.bar { (bar(row, range, span.record.error.is_some())) (remarks(span, row)) }
                        }
                    }
                }
            }
        }
    }
}

fn bar(row: &Row, (first, last): (i128, i128), failed: bool) -> Markup {
    let whole = (last - first).max(1);
    let from = ((row.start - first) * WIDTH / whole).clamp(0, WIDTH - LEAST);
    let width = (row.took * WIDTH / whole).clamp(LEAST, WIDTH - from);
    html! {
        svg viewBox={ "0 0 " (WIDTH) " 12" } preserveAspectRatio="none" aria-hidden="true" {
            rect.(if failed { "failed" } else { "owned" }) x=(from) y="1" width=(width) height="10" {}
        }
    }
}

fn remarks(span: &NodeSpan, row: &Row) -> Markup {
    html! {
        @if let Some(error) = &span.record.error { span.bad { "failed: " (error) } }
        @if row.orphan { span.muted { "its parent is missing" } }
    }
}

fn absent(missing: &[String], not_kept: &[String]) -> Markup {
    html! {
        @if !missing.is_empty() { p.note { "Without " (missing.join(", ")) ": no answer came from there." } }
        @if !not_kept.is_empty() { p.note { "No traces are kept at " (not_kept.join(", ")) "." } }
    }
}

/// Nanoseconds as milliseconds.
fn millis(nanos: i128) -> String {
    format!("{:.3} ms", nanos as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_lie_within_their_row() {
        let drawn =
            |start, took| bar(&Row { span: 0, depth: 0, start, took, orphan: false }, (100, 200), false).into_string();
        assert!(drawn(100, 100).contains(r#"x="0" y="1" width="1000""#));
        assert!(drawn(150, 25).contains(r#"x="500" y="1" width="250""#));
        assert!(drawn(200, 0).contains(r#"x="996" y="1" width="4""#), "it can be seen");
    }

    #[test]
    fn what_nodes_say_is_text() {
        let missing = TracesReport { missing: vec!["<b>".into()], ..TracesReport::default() };
        assert!(list("", Ok(&missing)).into_string().contains("&lt;b&gt;"));
        assert!(one(&Err("<i>".into())).into_string().contains("&lt;i&gt;"));
    }
}
