//! The events page.

use std::collections::BTreeSet;

use maud::{Markup, html};
use tidings_api::{EventsReport, NodeEvent};
use tidings_telemetry::events::Event;

use super::format::{table_head, time};

/// `/api/v1/events` returns the full list.
const MAX_EVENTS: usize = 200;
/// Nodes that report the same thing within this many milliseconds have seen one event.
const SAME_EVENT_MILLIS: u64 = 30_000;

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
    let events = merge(report.events.iter().filter(is_shown));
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
                (table_head(&["Time", "Event", "What happened", "Seen by"]))
                tbody { @for event in &events { (row(event)) } }
            }
        }
    }
}

fn is_problem(it: &NodeEvent) -> bool {
    matches!(&*it.event.level, "error" | "warn")
}

/// An event, and all the nodes that have reported it.
struct Sighting<'a> {
    latest: &'a NodeEvent,
    sentence: String,
    nodes: BTreeSet<&'a str>,
}

/// Merges `reports`, which are sorted newest first.
fn merge<'a>(reports: impl Iterator<Item = &'a NodeEvent>) -> Vec<Sighting<'a>> {
    let mut sightings: Vec<Sighting<'_>> = Vec::new();
    for report in reports {
        let sentence = sentence(&report.event);
        let until = report.event.time_unix_millis.saturating_add(SAME_EVENT_MILLIS);
        let recent = sightings.iter_mut().rev().take_while(|it| it.latest.event.time_unix_millis <= until);
        // A node that reports the same again has seen it happen again.
        let same = recent.filter(|it| it.sentence == sentence && !it.nodes.contains(&*report.node)).last();
        if let Some(same) = same {
            same.nodes.insert(&report.node);
        } else if sightings.len() < MAX_EVENTS {
            sightings.push(Sighting { latest: report, sentence, nodes: [&*report.node].into() });
        }
    }
    sightings
}

/// Turns a log message into a sentence that names what the event is about.
fn sentence(Event { message, fields, .. }: &Event) -> String {
    let mut text = match (fields.get("node"), fields.get("condition"), fields.get("subject")) {
        (Some(node), ..) if message.starts_with("node ") => format!("node {node}{}", &message["node".len()..]),
        (Some(node), ..) if !message.contains(node) => format!("node {node}: {message}"),
        (_, Some(condition), Some(subject)) => format!("condition {condition} ({subject}): {message}"),
        _ => message.clone(),
    };
    if let Some(error) = fields.get("error") {
        text = format!("{text}: {error}");
    }
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text + "."
}

fn row(Sighting { latest, sentence, nodes }: &Sighting<'_>) -> Markup {
    let event = &latest.event;
    let class = if is_problem(latest) { "bad" } else { "" };
    let fields: Vec<_> = event.fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
    html! {
        tr {
            th.nowrap scope="row" { (time(event.time_unix_millis)) }
            td.nowrap data-label="Event" {
                a class=(class) href={ "/console/events?event=" (event.name) } { code { (event.name) } }
                @if event.count > 1 { " × " (event.count) }
            }
            td data-label="What happened" title=(fields.join(" ")) { (sentence) }
            td data-label="Seen by" { @for node in nodes { a.nowrap href={ "/console/events?node=" (node) } { (node) } " " } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down(second: u64, seen_by: &str, subject: &str) -> NodeEvent {
        let event = Event {
            time_unix_millis: 1000 * second,
            level: "info".into(),
            name: "member_down".into(),
            message: "node is down".into(),
            fields: [("node".into(), subject.into())].into(),
            count: 1,
        };
        NodeEvent { node: seen_by.into(), event }
    }

    #[test]
    fn event_is_shown_once_with_the_nodes_that_saw_it() {
        let reports = [
            down(100, "us-1", "eu-2"),
            down(99, "eu-1", "ap-1"),
            down(98, "eu-1", "eu-2"),
            down(90, "eu-1", "eu-2"),
            down(10, "us-1", "eu-2"),
        ];
        let shown = merge(reports.iter()).into_iter().map(|it| format!("{} {:?}", it.sentence, it.nodes));
        let expected = [
            r#"Node eu-2 is down. {"eu-1", "us-1"}"#,
            r#"Node ap-1 is down. {"eu-1"}"#,
            r#"Node eu-2 is down. {"eu-1"}"#,
            r#"Node eu-2 is down. {"us-1"}"#,
        ];
        assert_eq!(shown.collect::<Vec<_>>(), expected);
    }
}
