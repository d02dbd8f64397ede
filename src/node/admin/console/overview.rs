//! The overview page: warnings, SLOs, and the state and load of each node.

use maud::{Markup, html};
use tidings_api::{HistoryReport, MemberState, NodeRow, NodeSummary, NodesReport, ReportStatus};
use tidings_config::Slo;
use tidings_telemetry::slo;

use super::charts;
use super::format::{count, millis, number, table_head, uptime};

pub(super) fn content(report: &NodesReport, history: &HistoryReport, slo: &Slo) -> Markup {
    html! {
        h1 { "Overview" }
        (banner(report))
        (tiles(report))
        (charts::content(history))
        h2 { "Nodes" }
        div.scroll #nodes tabindex="0" role="region" aria-label="Nodes" {
            table.cards.nowrap {
                (table_head(&[&["Node", "Region", "State"][..], &COLUMNS].concat()))
                tbody { @for node in &report.nodes { (row(node)) } }
            }
        }
        (objectives(report, slo))
        p.muted {
            "Rates and latencies cover the last five seconds. Collected by " (report.node) " at "
            (super::format::time(report.time_unix_millis)) "."
        }
    }
}

const COLUMNS: [&str; 11] = [
    "Announces/s",
    "p50",
    "p99",
    "Errors/s",
    "Swarms",
    "Peers",
    "Owned",
    "Held",
    "Version",
    "Uptime",
    "Report latency",
];

fn banner(report: &NodesReport) -> Markup {
    html! {
        @if report.warnings.is_empty() {
            div.banner role="status" {
                "All nodes are up and all partitions are fully replicated."
            }
        } @else {
            div.banner.degraded role="status" {
                ul { @for warning in &report.warnings { li { (warning.message) } } }
            }
        }
    }
}

fn tiles(report: &NodesReport) -> Markup {
    let reports = || report.nodes.iter().filter_map(|node| node.report.as_ref());
    let sum = |rate: fn(&NodeSummary) -> f64| number(reports().map(rate).sum());
    let up = report.nodes.iter().filter(|node| is_healthy(node)).count();
    let slowest = reports().filter_map(|report| report.load.p99_millis).reduce(f64::max);
    html! {
        dl.tiles {
            div { dt { "Nodes up" } dd { (up) " of " (report.nodes.len()) } }
            div { dt { "Announces/s" } dd { (sum(|report| report.load.announces_per_second)) } }
            div { dt { "Errors/s" } dd { (sum(|report| report.load.errors_per_second)) } }
            div { dt { "p99 (maximum)" } dd { (millis(slowest)) } }
            div { dt { "Handoffs" } dd { (reports().map(|report| report.transfers.len()).sum::<usize>()) } }
        }
    }
}

fn objectives(report: &NodesReport, slo: &Slo) -> Markup {
    let counted: Vec<_> =
        report.nodes.iter().filter_map(|node| node.report.as_ref()).flat_map(|it| &it.objectives).collect();
    let sums = slo::objectives(slo).map(|objective| {
        let matching = counted.iter().filter(|count| count.slo == objective.id);
        let [bad, total] = matching.fold([0, 0], |[bad, total], count| [bad + count.bad, total + count.total]);
        (objective, (total > 0).then(|| 1.0 - bad as f64 / total as f64))
    });
    html! {
        h2 { "SLOs (last 10 minutes)" }
        dl.tiles {
            @for (objective, ratio) in &sums {
                div {
                    dt { (objective.description) }
                    dd class=[ratio.map(|ratio| if ratio >= objective.target { "good" } else { "bad" })] {
                        (ratio.map_or("–".into(), percent))
                    }
                }
            }
        }
    }
}

/// Formats a ratio as a percentage, rounding down so that a missed objective never appears met.
fn percent(ratio: f64) -> String {
    let hundredths = (ratio * 10_000.0 + 1e-9).floor() / 100.0;
    format!("{hundredths} %")
}

fn row(node: &NodeRow) -> Markup {
    html! {
        tr {
            th scope="row" { (node.id) }
            td data-label="Region" { (node.region) }
            td data-label="State" class=(if is_healthy(node) { "good" } else { "bad" }) { (state(node)) }
            @match &node.report {
                Some(report) => {
                    @for (name, value) in COLUMNS.iter().zip(cells(node, report)) { td data-label=(name) { (value) } }
                }
                None => td.muted colspan=(COLUMNS.len()) data-label="Report" { (missing(node)) }
            }
        }
    }
}

fn cells(node: &NodeRow, report: &NodeSummary) -> [String; COLUMNS.len()] {
    let load = &report.load;
    [
        number(load.announces_per_second),
        millis(load.p50_millis),
        millis(load.p99_millis),
        number(load.errors_per_second),
        count(report.swarms),
        count(report.peers),
        count(report.owned),
        format!("{} of {}", count(report.held), count(report.assigned)),
        report.version.clone(),
        uptime(report.uptime_seconds),
        node.latency_millis.map_or("this node".into(), |latency| millis(Some(latency))),
    ]
}

pub(super) fn state(node: &NodeRow) -> &'static str {
    match (node.state, node.report_status) {
        (MemberState::Up, ReportStatus::NotResponding) => "not responding",
        (MemberState::Leaving, ReportStatus::NotResponding) => "leaving, not responding",
        (state, _) => state.as_str(),
    }
}

fn missing(node: &NodeRow) -> &'static str {
    match node.report_status {
        ReportStatus::NotLinked => "gateway nodes are not linked to each other; use a node that holds partitions",
        ReportStatus::NotResponding => "no response in time",
        ReportStatus::NoReport | ReportStatus::Reported => "no report; the node may be starting",
    }
}

pub(super) fn is_healthy(node: &NodeRow) -> bool {
    node.state == MemberState::Up && node.report_status != ReportStatus::NotResponding
}

/// Returns the distinct regions. Relies on the report being sorted by region.
pub(super) fn regions(report: &NodesReport) -> Vec<&str> {
    let mut regions: Vec<&str> = report.nodes.iter().map(|node| &*node.region).collect();
    regions.dedup();
    regions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_down() {
        assert_eq!([1.0, 0.9995, 0.99999, 0.5, 0.0].map(percent), ["100 %", "99.95 %", "99.99 %", "50 %", "0 %"]);
    }
}
