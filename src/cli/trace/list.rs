//! Lists of traces.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use super::waterfall::millis;
use tidings_common::telemetry::trace::{TraceSummary, Why};
use tidings_node::ops::ListedTrace;

fn cells(listed: &ListedTrace) -> [String; 8] {
    let TraceSummary { id, root, start_unix_nanos, duration_nanos, status, why, spans } = &listed.trace;
    let started = SystemTime::UNIX_EPOCH + Duration::from_nanos(*start_unix_nanos);
    [
        humantime::format_rfc3339_millis(started).to_string(),
        id.clone(),
        root.clone(),
        listed.node.clone(),
        millis((*duration_nanos).into()),
        status.clone(),
        why.as_str().to_owned(),
        spans.to_string(),
    ]
}

/// A table, with headings if wanted.
pub fn table(listed: &[ListedTrace], head: bool) -> String {
    let names = ["STARTED", "TRACE", "ROOT", "NODE", "TOOK", "STATUS", "KEPT AS", "SPANS"].map(str::to_owned);
    let rows: Vec<_> = head.then_some(names).into_iter().chain(listed.iter().map(cells)).collect();
    // Wide enough for usual values, so that lines printed one by one are aligned, too.
    let mut widths = [24, 32, 22, 6, 11, 6, 7, 5];
    for row in &rows {
        row.iter().zip(&mut widths).for_each(|(cell, width)| *width = cell.len().max(*width));
    }
    let mut out = String::new();
    for row in &rows {
        let cells = row.iter().zip(widths).enumerate().map(|(column, (cell, width))| {
            if matches!(column, 4 | 7) { format!("{cell:>width$}") } else { format!("{cell:<width$}") }
        });
        out += cells.collect::<Vec<_>>().join("  ").trim_end();
        out.push('\n');
    }
    out
}

/// Which traces of successive lists are new.
#[derive(Debug, Default)]
pub struct News {
    shown: HashSet<String>,
    /// Seen once, and only as part of an announce that another node traces.
    waiting: HashSet<String>,
}

impl News {
    /// The traces that were not returned before, the oldest first. One that was only seen as part of an announce that another
    /// node traces waits for the next list. `complete` says whether all nodes have answered.
    pub fn of(&mut self, listed: Vec<ListedTrace>, complete: bool) -> Vec<ListedTrace> {
        let ids: HashSet<String> = listed.iter().map(|listed| listed.trace.id.clone()).collect();
        let mut new = Vec::new();
        for listed in listed.into_iter().rev() {
            let id = &listed.trace.id;
            let is_part = listed.trace.why == Why::Part;
            if self.shown.contains(id) || (is_part && self.waiting.insert(id.clone())) {
                continue;
            }
            self.shown.insert(id.clone());
            new.push(listed);
        }
        // What the nodes no longer list does not come back.
        if complete {
            self.shown.retain(|id| ids.contains(id));
            self.waiting.retain(|id| ids.contains(id));
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(traces: &[(&str, Why)]) -> Vec<ListedTrace> {
        let trace = |(id, why): &(&str, Why)| TraceSummary {
            id: (*id).into(),
            root: "announce".into(),
            start_unix_nanos: 0,
            duration_nanos: 1_500_000,
            status: "ok".into(),
            why: *why,
            spans: 2,
        };
        let list = |it| ListedTrace { node: "eu-1".into(), nodes: vec!["eu-1".into()], trace: trace(it) };
        traces.iter().map(list).collect()
    }

    #[test]
    fn the_table_has_a_line_for_each_trace() {
        let text = table(&listed(&[("a", Why::Probe)]), true);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[0].starts_with("STARTED") && lines[1].contains("eu-1       1.500 ms  ok      probe"), "{text}");
        assert_eq!(lines.len(), 2);
    }

    #[test]
    fn each_trace_is_new_once() {
        let mut news = News::default();
        let mut next = |traces: &[(&str, Why)], complete| {
            let new = news.of(listed(traces), complete);
            new.into_iter().map(|listed| listed.trace.id).collect::<Vec<_>>()
        };
        assert_eq!(next(&[("b", Why::Sampled), ("a", Why::Sampled)], true), ["a", "b"]);
        assert_eq!(next(&[("c", Why::Part), ("b", Why::Sampled)], true), [""; 0]);
        assert_eq!(next(&[("d", Why::Slow), ("c", Why::Part)], true), ["c", "d"]);
        assert_eq!(next(&[], false), [""; 0], "a node did not answer");
        assert_eq!(next(&[("c", Why::Part)], true), [""; 0]);
    }
}
