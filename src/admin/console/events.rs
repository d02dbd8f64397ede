//! The events page.

use maud::{Markup, html};
use tidings_api::{EventsReport, NodeEvent};

use super::format::{table_head, time};

/// `/api/v1/events` returns the full list.
const MAX_EVENTS: usize = 200;

/// Labels and query strings of the filters.
const FILTERS: [(&str, &str); 2] = [("All", ""), ("Warnings and errors", "level=warn")];

/// `query` is empty, `level=warn`, `node=ID` or `event=NAME`.
pub(super) fn content(report: &EventsReport, query: &str) -> Markup {
    let is_shown = |it: &&NodeEvent| match query.split_once('=') {
        Some(("level", "warn")) => is_problem(it),
        Some(("node", node)) => it.node == node,
        Some(("event", name)) => it.event.name == name,
        _ => true,
    };
    let events: Vec<_> = report.events.iter().filter(is_shown).take(MAX_EVENTS).collect();
    html! {
        h1 { "Events" }
        nav aria-label="Filters" {
            @for (label, filter) in FILTERS {
                a href={ "/console/events?" (filter) } aria-current=[(filter == query).then_some("true")] { (label) }
            }
            span.muted { "Select a node or an event to filter by it." }
        }
        @if !report.missing.is_empty() {
            p.note { "No response from " (report.missing.join(", ")) "." }
        }
        @if events.is_empty() {
            p { "No " @if !query.is_empty() { "matching " } "events since the nodes started." }
        } @else {
            table.cards {
                caption.skip { "Events, newest first" }
                (table_head(&["Time", "Node", "Event", "Message"]))
                tbody { @for event in events { (row(event)) } }
            }
        }
    }
}

fn is_problem(it: &NodeEvent) -> bool {
    matches!(&*it.event.level, "error" | "warn")
}

fn row(it @ NodeEvent { node, event }: &NodeEvent) -> Markup {
    let class = if is_problem(it) { "bad" } else { "" };
    html! {
        tr {
            th.nowrap scope="row" { (time(event.time_unix_millis)) }
            td.nowrap data-label="Node" { a href={ "/console/events?node=" (node) } { (node) } }
            td.nowrap data-label="Event" {
                a class=(class) href={ "/console/events?event=" (event.name) } { code { (event.name) } }
                @if event.count > 1 { " × " (event.count) }
            }
            td data-label="Message" {
                (event.message)
                @if !event.fields.is_empty() {
                    br;
                    span.muted { @for (name, value) in &event.fields { (name) "=" (value) " " } }
                }
            }
        }
    }
}
