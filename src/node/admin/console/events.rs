//! The events page.

use maud::{Markup, html};
use tidings_api::{EventsReport, NodeEvent};

use super::format::{table_head, time};

/// `/api/v1/events` returns the full list.
const MAX_EVENTS: usize = 200;

pub(super) fn content(report: &EventsReport) -> Markup {
    html! {
        h1 { "Events" }
        @if !report.missing.is_empty() {
            p.note { "No response from " (report.missing.join(", ")) "." }
        }
        @if report.events.is_empty() {
            p { "No events since the nodes started." }
        } @else {
            table.cards {
                caption.skip { "Events, newest first" }
                (table_head(&["Time", "Node", "Event", "Message"]))
                tbody { @for event in report.events.iter().take(MAX_EVENTS) { (row(event)) } }
            }
        }
    }
}

fn row(NodeEvent { node, event }: &NodeEvent) -> Markup {
    let class = if matches!(&*event.level, "error" | "warn") { "bad" } else { "" };
    html! {
        tr {
            th scope="row" { (time(event.time_unix_millis)) }
            td data-label="Node" { (node) }
            td data-label="Event" class=(class) {
                code { (event.name) }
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
