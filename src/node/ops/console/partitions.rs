//! Which node holds which partition, as a grid for each node.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use maud::{Markup, html};

use crate::ops::api::{NodePartitions, PartitionsReport};

/// Cells in a row of a grid.
const ROW: u16 = 32;

pub(super) fn content(report: &PartitionsReport) -> Markup {
    let mut regions: Vec<&str> = report.nodes.iter().map(|node| &*node.region).collect();
    regions.dedup();
    html! {
        h1 { "Partitions" }
        p {
            (report.partitions) " partitions. Of the nodes of a region that hold a partition, one answers for it. Cells run from "
            "partition 0 at the top left to " (report.partitions.saturating_sub(1)) " at the bottom right."
        }
        ul.legend {
            @for (class, meaning) in [("owned", "answers for it"), ("held", "holds a copy"), ("moving", "on its way here"), ("none", "not here")] {
                li { svg viewBox="0 0 1 1" aria-hidden="true" { rect.(class) x=".05" y=".05" width=".9" height=".9" {} } (meaning) }
            }
        }
        @for region in regions {
            @let nodes: Vec<&NodePartitions> = report.nodes.iter().filter(|node| node.region == region).collect();
            h2 { "Region " (region) }
            @if let Some((least, most)) = balance(&nodes) {
                p.muted { "Its nodes answer for " (least) " to " (most) " partitions each." }
            }
            div.grids { @for node in nodes { (grid(report, node)) } }
        }
        h2 { "On their way" }
        (movements(report))
    }
}

/// The fewest and the most partitions that a node answers for; `None` if there is only one node.
fn balance(nodes: &[&NodePartitions]) -> Option<(usize, usize)> {
    let owned = || nodes.iter().map(|node| node.owned.len());
    (nodes.len() > 1).then_some(()).and(owned().min().zip(owned().max()))
}

fn grid(report: &PartitionsReport, node: &NodePartitions) -> Markup {
    let moving = report.movements.iter().filter(|movement| movement.to == node.id).map(|movement| movement.partition);
    let moving: BTreeSet<u16> = moving.collect();
    let owned: BTreeSet<u16> = node.owned.iter().copied().collect();
    let held: BTreeSet<u16> = node.held.iter().copied().filter(|partition| !owned.contains(partition)).collect();
    let none = (0..report.partitions).filter(|it| ![&moving, &owned, &held].iter().any(|all| all.contains(it)));
    let (none, rows) = (none.collect(), report.partitions.div_ceil(ROW));
    let mut summary = format!("answers for {}, holds {}", node.owned.len(), node.held.len());
    if !moving.is_empty() {
        summary += &format!(", {} on their way", moving.len());
    }
    html! {
        section {
            h3 { (node.id) }
            p.muted { (summary) }
            svg viewBox={ "0 0 " (ROW) " " (rows) } role="img" aria-label={ (node.id) " " (summary) } {
                @for (class, cells) in [("none", &none), ("held", &held), ("owned", &owned), ("moving", &moving)] {
                    path.(class) d=(squares(cells)) {}
                }
            }
        }
    }
}

/// A square for each of these partitions.
fn squares(partitions: &BTreeSet<u16>) -> String {
    let mut path = String::new();
    for partition in partitions {
        let (x, y) = (partition % ROW, partition / ROW);
        // Writing to a String does not fail.
        let _ = write!(path, "M{x}.1 {y}.1h.8v.8h-.8z");
    }
    path
}

fn movements(report: &PartitionsReport) -> Markup {
    html! {
        @if report.movements.is_empty() {
            p { "No partition is on its way to another node." }
        } @else {
            table {
                thead { tr { @for name in ["Partition", "From", "To", "For"] { th scope="col" { (name) } } } }
                tbody {
                    @for movement in &report.movements {
                        tr {
                            th scope="row" { (movement.partition) }
                            td { (movement.from) }
                            td { (movement.to) }
                            td { (format!("{:.1} s", movement.seconds)) }
                        }
                    }
                }
            }
        }
    }
}
