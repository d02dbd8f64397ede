//! The network page: round-trip times and ping loss between nodes.

use maud::{Markup, html};
use tidings_api::{LinkHealth, LinkSummary, NodesReport};

use super::format::millis;
use super::overview::regions;
use super::region_map;

/// Statistics of one link, or the mean over several.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Cell {
    pub p50: Option<f64>,
    pub p95: Option<f64>,
    pub loss: Option<f64>,
    /// Replication lag in seconds; the maximum of several links.
    pub lag: Option<f64>,
    /// None of the links is up.
    pub broken: bool,
    /// Number of links that are down while others are up.
    pub down: usize,
}

pub(super) fn content(report: &NodesReport) -> Markup {
    let nodes: Vec<&str> = report.nodes.iter().map(|node| &*node.id).collect();
    let by_region = regions(report);
    html! {
        h1 { "Network" }
        (region_map::content(report))
        p {
            "Round-trip time (p50 / p95) and ping loss over the last minute. Rows are sources and columns are "
            "destinations. Slow outliers and links with loss are highlighted."
        }
        @if by_region.len() > 1 {
            details #by-region open {
                summary { "By region" }
                (matrix("by-region-table", &by_region, |from, to| between(report, from, to)))
            }
        }
        details #by-node open {
            summary { "By node" }
            (matrix("by-node-table", &nodes, |from, to| link(report, from, to).map(Cell::new)))
        }
    }
}

fn matrix(id: &str, names: &[&str], cell: impl Fn(&str, &str) -> Option<Cell>) -> Markup {
    let rows: Vec<Vec<Option<Cell>>> =
        names.iter().map(|from| names.iter().map(|to| cell(from, to)).collect()).collect();
    let times: Vec<f64> = rows.iter().flatten().flatten().filter_map(|cell| cell.p50).collect();
    let bound = slow_threshold(&times);
    html! {
        div.scroll id=(id) tabindex="0" role="region" aria-label="Round trips" {
            table.matrix {
                thead { tr { th scope="col" { "from \\ to" } @for name in names { th scope="col" { (name) } } } }
                tbody {
                    @for (name, cells) in names.iter().zip(&rows) {
                        tr { th scope="row" { (name) } @for cell in cells { (show(*cell, bound)) } }
                    }
                }
            }
        }
    }
}

fn show(cell: Option<Cell>, bound: f64) -> Markup {
    let Some(cell) = cell else { return html! { td.muted { "–" } } };
    let lost = cell.loss.filter(|loss| *loss > 0.0);
    let class = match cell.p50 {
        _ if cell.broken || lost.is_some() => Some("lost"),
        _ if cell.down > 0 => Some("slow"),
        Some(p50) if p50 > bound => Some("slow"),
        _ => None,
    };
    html! {
        td class=[class] {
            @if cell.broken { "no link" br; }
            (millis(cell.p50)) " / " (millis(cell.p95))
            @if cell.down > 0 { br; (cell.down) @if cell.down == 1 { " link down" } @else { " links down" } }
            @if let Some(lost) = lost { br; (format!("{:.1} % lost", lost * 100.0)) }
        }
    }
}

/// Returns the outlier threshold: the mean plus two standard deviations or one millisecond, whichever is greater.
fn slow_threshold(times: &[f64]) -> f64 {
    let count = times.len().max(1) as f64;
    let mean = times.iter().sum::<f64>() / count;
    let variance = times.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count;
    (mean + 2.0 * variance.sqrt()).max(mean + 1.0)
}

fn link<'a>(report: &'a NodesReport, from: &str, to: &str) -> Option<&'a LinkSummary> {
    let node = report.nodes.iter().find(|node| node.id == from)?;
    node.report.as_ref()?.links.iter().find(|link| link.node == to)
}

/// Aggregates the links from one region to another, or within one. Broken links count only if all are broken.
pub(super) fn between(report: &NodesReport, from: &str, to: &str) -> Option<Cell> {
    let region = |id: &str| report.nodes.iter().find(|node| node.id == id).map(|node| &*node.region);
    let senders = report.nodes.iter().filter(|node| node.region == from).filter_map(|node| node.report.as_ref());
    let links = senders.flat_map(|report| &report.links).filter(|link| region(&link.node) == Some(to));
    let (broken, up): (Vec<Cell>, Vec<Cell>) = links.map(Cell::new).partition(|cell| cell.broken);
    let (cells, down) = if up.is_empty() { (&broken, 0) } else { (&up, broken.len()) };
    let mean = |of: fn(&Cell) -> Option<f64>| {
        let values: Vec<f64> = cells.iter().filter_map(of).collect();
        (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
    };
    (!cells.is_empty()).then(|| Cell {
        p50: mean(|cell| cell.p50),
        p95: mean(|cell| cell.p95),
        loss: mean(|cell| cell.loss),
        lag: cells.iter().filter_map(|cell| cell.lag).reduce(f64::max),
        broken: up.is_empty(),
        down,
    })
}

impl Cell {
    fn new(link: &LinkSummary) -> Self {
        let &LinkSummary { p50_millis, p95_millis, loss_ratio: loss, lag_seconds: lag, state, .. } = link;
        Self { p50: p50_millis, p95: p95_millis, loss, lag, broken: state != LinkHealth::Up, down: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highlights_outliers_and_loss() {
        let bound = slow_threshold(&[0.2, 0.3, 0.2, 0.25]);
        let cell =
            |p50, loss, broken| Cell { p50: Some(p50), p95: Some(p50), loss: Some(loss), broken, ..Cell::default() };
        let class = |cell| show(Some(cell), bound).into_string();
        assert!(!class(cell(1.0, 0.0, false)).contains("class"), "within a millisecond of the mean");
        assert!(class(cell(1.5, 0.0, false)).contains("slow"));
        assert!(class(cell(0.2, 0.02, false)).contains("2.0 % lost"));
        assert!(class(cell(0.2, 0.0, true)).contains("no link"));
        assert!(slow_threshold(&[]) > 0.0);
    }
}
