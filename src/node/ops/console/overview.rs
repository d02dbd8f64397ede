//! The overview: what is wrong, and each node with its state and load.

use maud::{Markup, html};

use super::format::{count, millis, number, uptime};
use crate::ops::api::{Answer, NodeRow, NodeSummary, NodesReport};
use crate::partition::MemberState;
use tidings_common::config::Slo;
use tidings_common::slo;

pub(super) fn content(report: &NodesReport, slo: &Slo) -> Markup {
    html! {
        h1 { "Overview" }
        (banner(report))
        (tiles(report))
        (objectives(report, slo))
        @for region in regions(report) {
            h2 { "Region " (region) }
            table.cards.even {
                caption.skip { "Nodes of " (region) }
                thead { tr { @for name in ["Node", "State"].iter().chain(&COLUMNS) { th scope="col" { (name) } } } }
                tbody {
                    @for node in report.nodes.iter().filter(|node| node.region == region) { (row(node)) }
                }
            }
        }
        p.muted {
            "Loads are those of the last five seconds, as each node counts them. Read from " (report.node) " at "
            (super::format::time(report.wall_millis)) "."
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
    "Answers for",
    "Holds",
    "Version",
    "Up for",
    "Answered in",
];

fn banner(report: &NodesReport) -> Markup {
    html! {
        @if report.warnings.is_empty() {
            div.banner role="status" {
                "All nodes are up, and every partition has all its copies."
            }
        } @else {
            div.banner.troubled role="status" {
                ul { @for warning in &report.warnings { li { (warning.text) } } }
            }
        }
    }
}

fn tiles(report: &NodesReport) -> Markup {
    let reports = || report.nodes.iter().filter_map(|node| node.report.as_ref());
    let sum = |rate: fn(&NodeSummary) -> f64| number(reports().map(rate).sum());
    let up = report.nodes.iter().filter(|node| is_well(node)).count();
    let slowest = reports().filter_map(|report| report.load.p99_millis).reduce(f64::max);
    html! {
        dl.tiles {
            div { dt { "Nodes up" } dd { (up) " of " (report.nodes.len()) } }
            div { dt { "Announces/s" } dd { (sum(|report| report.load.announces_per_second)) } }
            div { dt { "Errors/s" } dd { (sum(|report| report.load.errors_per_second)) } }
            div { dt { "Slowest p99" } dd { (millis(slowest)) } }
            div { dt { "Partitions on their way" } dd { (sum(|report| report.transfers.len() as f64)) } }
        }
    }
}

/// How the cluster has kept the objectives over the last ten minutes.
fn objectives(report: &NodesReport, slo: &Slo) -> Markup {
    let counted: Vec<_> =
        report.nodes.iter().filter_map(|node| node.report.as_ref()).flat_map(|it| &it.objectives).collect();
    let sums = slo::objectives(slo).map(|objective| {
        let of_it = counted.iter().filter(|count| count.slo == objective.id);
        let [bad, total] = of_it.fold([0, 0], |[bad, total], count| [bad + count.bad, total + count.total]);
        (objective, (total > 0).then(|| 1.0 - bad as f64 / total as f64))
    });
    html! {
        h2 { "Objectives, over the last ten minutes" }
        dl.tiles {
            @for (objective, kept) in &sums {
                div {
                    dt { (objective.promise) }
                    dd class=[kept.map(|kept| if kept >= objective.share { "good" } else { "bad" })] { (kept.map_or("–".into(), share)) }
                }
            }
        }
    }
}

/// A share in per cent, rounded down, so that a missed objective does not look as if it were kept.
fn share(share: f64) -> String {
    let hundredths = (share * 10_000.0 + 1e-9).floor() / 100.0;
    format!("{hundredths} %")
}

fn row(node: &NodeRow) -> Markup {
    html! {
        tr {
            th scope="row" { (node.id) }
            td data-label="State" class=(if is_well(node) { "good" } else { "bad" }) { (state(node)) }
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
        format!("{} of {}", count(report.held), count(report.placed)),
        report.version.clone(),
        uptime(report.uptime_seconds),
        node.took_millis.map_or("this node".into(), |took| millis(Some(took))),
    ]
}

fn state(node: &NodeRow) -> &'static str {
    match (node.state, node.answer) {
        (MemberState::Up, Answer::NotAnswering) => "not answering",
        (MemberState::Leaving, Answer::NotAnswering) => "leaving, not answering",
        (state, _) => state.as_str(),
    }
}

fn missing(node: &NodeRow) -> &'static str {
    match node.answer {
        Answer::NotLinked => "nodes that hold partitions have its report: edge nodes do not ask each other",
        Answer::NotAnswering => "no answer within 250 ms",
        Answer::NoReport | Answer::Reported => "it has no report: an older version, or starting",
    }
}

fn is_well(node: &NodeRow) -> bool {
    node.state == MemberState::Up && node.answer != Answer::NotAnswering
}

/// In the order of the report.
pub(super) fn regions(report: &NodesReport) -> Vec<&str> {
    let mut regions: Vec<&str> = report.nodes.iter().map(|node| &*node.region).collect();
    regions.dedup();
    regions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_never_rounded_up() {
        assert_eq!([1.0, 0.9995, 0.99999, 0.5, 0.0].map(share), ["100 %", "99.95 %", "99.99 %", "50 %", "0 %"]);
    }
}
