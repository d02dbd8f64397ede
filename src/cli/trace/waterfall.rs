//! A trace as text: a line for each span.

use tidings_node::ops::NodeSpan;
use tidings_node::ops::trace_tree::{Joined, Row, Tree};

/// Characters of a bar.
const BAR: i128 = 40;

/// All trees, with a heading each.
pub fn text(spans: &[NodeSpan], joined: &Joined) -> String {
    let Some(origin) = joined.trees.first().and_then(|tree| tree.rows.first()).map(|row| row.start) else {
        return String::new();
    };
    let mut out = Vec::new();
    for (at, tree) in joined.trees.iter().enumerate() {
        let (first, last) = tree.range();
        let mut text = heading(spans, tree, at == 0, last - first);
        text += &table(spans, tree, origin);
        out.push(text);
    }
    let mut text = out.join("\n");
    for (node, shift) in &joined.corrections {
        let (by, direction) = (millis(shift.abs()), if *shift < 0 { "earlier" } else { "later" });
        text += &format!(
            "\nClocks: times of {node} are shown {by} {direction} than its own clock says, so that its spans lie within those \
             that caused them.\n"
        );
    }
    text
}

fn heading(spans: &[NodeSpan], tree: &Tree, main: bool, took: i128) -> String {
    let Some(root) = tree.rows.first().map(|row| &spans[row.span]) else { return String::new() };
    if main {
        return format!("Trace {}, {}\n", tree.trace, millis(took));
    }
    let to = tree.linked_to(spans).map(|span| format!("{} of {}", span.record.name, span.node));
    let to = to.unwrap_or_else(|| "the trace above".into());
    format!("Trace {}, {}: {}, with a link to {to}\n", tree.trace, millis(took), root.record.name)
}

fn table(spans: &[NodeSpan], tree: &Tree, origin: i128) -> String {
    let head = ["SPAN", "NODE", "REGION", "AT", "TOOK"].map(str::to_owned);
    let cells = tree.rows.iter().map(|row| {
        let span = &spans[row.span];
        let name = format!("{:1$}{2}", "", row.depth * 2, span.record.name);
        [name, span.node.clone(), span.region.clone(), millis(row.start - origin), millis(row.took)]
    });
    let cells: Vec<_> = std::iter::once(head).chain(cells).collect();
    let widths: [usize; 5] =
        std::array::from_fn(|column| cells.iter().map(|row| row[column].chars().count()).max().unwrap_or_default());
    let line = |[span, node, region, at, took]: &[String; 5]| {
        let [a, b, c, d, e] = widths;
        format!("{span:<a$}  {node:<b$}  {region:<c$}  {at:>d$}  {took:>e$}")
    };
    let range = tree.range();
    let mut text = line(&cells[0]) + "\n";
    for (row, cells) in tree.rows.iter().zip(&cells[1..]) {
        text += &format!("{}  {}{}\n", line(cells), bar(row, range), remarks(&spans[row.span], row));
    }
    text
}

/// Where in the range a span lies; at least one character.
fn bar(row: &Row, (first, last): (i128, i128)) -> String {
    let whole = (last - first).max(1);
    let from = ((row.start - first) * BAR / whole).clamp(0, BAR - 1);
    let to = (((row.start + row.took - first) * BAR + whole - 1) / whole).clamp(from + 1, BAR);
    let [before, during, after] = [from, to - from, BAR - to].map(|count| usize::try_from(count).unwrap_or_default());
    format!("|{}{}{}|", " ".repeat(before), "#".repeat(during), " ".repeat(after))
}

fn remarks(span: &NodeSpan, row: &Row) -> String {
    let failed = span.record.error.as_ref().map(|error| format!("  failed: {error}"));
    let orphan = row.orphan.then(|| "  its parent is missing".to_owned());
    failed.into_iter().chain(orphan).collect()
}

/// Nanoseconds as milliseconds.
pub fn millis(nanos: i128) -> String {
    format!("{:.3} ms", nanos as f64 / 1e6)
}

#[cfg(test)]
mod tests;
