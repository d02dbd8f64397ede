//! The view as text: the cells of a node, and `--once`.

use super::view::{NodeView, Order, View};
use crate::output::columns;

/// The columns of nodes.
pub(super) const HEAD: [&str; 12] =
    ["NODE", "REGION", "STATE", "ANNOUNCES/S", "P50", "P99", "ERRORS/S", "SWARMS", "PEERS", "OWNED", "HELD", "MOVING"];

/// The cells of a node; a dash for what is not known.
pub(super) fn cells(view: &View, node: &NodeView) -> [String; 12] {
    let number = |value: Option<u64>| known(value.map(|value| value.to_string()));
    let moving = view.movements.iter().filter(|movement| movement.to == node.id).count();
    [
        node.id.clone(),
        node.region.clone(),
        node.state_text(),
        known(node.announces_per_second.map(|rate| format!("{rate:.0}"))),
        known(node.p50_ms.map(millis)),
        known(node.p99_ms.map(millis)),
        known(node.errors_per_second.map(|rate| format!("{rate:.1}"))),
        number(node.swarms),
        number(node.peers),
        number(node.owned),
        known(node.held.zip(node.placed).map(|(held, placed)| format!("{held}/{placed}"))),
        moving.to_string(),
    ]
}

/// The sums of each region, a line each.
pub(super) fn regions(view: &View) -> Vec<String> {
    let line = |region: &super::view::RegionView| {
        let lacking = match region.under_replicated {
            0 => String::new(),
            count => format!(", partitions that lack copies: {count}"),
        };
        format!(
            "{}: {} of {} nodes up, {:.0} announces/s, {:.1} errors/s{lacking}",
            region.name, region.up, region.nodes, region.announces_per_second, region.errors_per_second
        )
    };
    view.regions().iter().map(line).collect()
}

/// Everything, as plain text.
pub(super) fn text(view: &View, order: Order, filter: &str) -> String {
    let rows: Vec<_> = order.rows(view, filter).into_iter().map(|node| cells(view, node)).collect();
    let mut out = columns(&HEAD, &rows);
    out.push('\n');
    for line in regions(view).into_iter().chain(full(view)).chain(movements(view)).chain(unanswered(view)) {
        out += &line;
        out.push('\n');
    }
    out
}

/// Partitions on their way, a line each.
pub(super) fn movements(view: &View) -> impl Iterator<Item = String> {
    view.movements
        .iter()
        .map(|it| format!("partition {} from {} to {} for {:.1} s", it.partition, it.from, it.to, it.seconds))
}

/// The nodes that store no new swarms or no new peers, in a line.
pub(super) fn full(view: &View) -> Option<String> {
    let full = |node: &NodeView| {
        let limits = node.limits_reached.as_ref().filter(|limits| !limits.is_empty())?;
        Some(format!("{} (no new {})", node.id, limits.join(" and ")))
    };
    let all: Vec<_> = view.nodes.iter().filter_map(full).collect();
    (!all.is_empty()).then(|| format!("full: {}", all.join(", ")))
}

/// The addresses that do not answer, in a line.
pub(super) fn unanswered(view: &View) -> Option<String> {
    let all: Vec<_> = view.unanswered.iter().map(|it| format!("{} ({})", it.ops, it.reason)).collect();
    (!all.is_empty()).then(|| format!("no answer from {}", all.join(", ")))
}

pub(super) fn known(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".into())
}

pub(super) fn millis(millis: f64) -> String {
    if millis < 10.0 { format!("{millis:.1} ms") } else { format!("{millis:.0} ms") }
}
