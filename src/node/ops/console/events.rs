//! What has happened to the nodes lately.

use maud::{Markup, html};

use super::format::time;
use crate::ops::api::{EventsReport, NodeEvent};

/// The most events on the page. `/api/v1/events` has all.
const SHOWN: usize = 200;

pub(super) fn content(report: &EventsReport) -> Markup {
    html! {
        h1 { "Events" }
        @if !report.missing.is_empty() {
            p.note { "Without the events of " (report.missing.join(", ")) ": no answer came from there." }
        }
        @if report.events.is_empty() {
            p { "Nothing has happened since the nodes started." }
        } @else {
            table.cards {
                caption.skip { "Events, the latest first" }
                thead { tr { @for name in ["Time", "Node", "Event", "What"] { th scope="col" { (name) } } } }
                tbody { @for event in report.events.iter().take(SHOWN) { (row(event)) } }
            }
        }
    }
}

fn row(NodeEvent { node, event }: &NodeEvent) -> Markup {
    let class = if matches!(&*event.level, "error" | "warn") { "bad" } else { "" };
    html! {
        tr {
            th scope="row" { (time(event.wall_millis)) }
            td data-label="Node" { (node) }
            td data-label="Event" class=(class) { code { (event.name) } @if event.times > 1 { " × " (event.times) } }
            td data-label="What" {
                (event.message)
                @if !event.fields.is_empty() {
                    br;
                    span.muted { @for (name, value) in &event.fields { (name) "=" (value) " " } }
                }
            }
        }
    }
}
