//! `/api/v1/partitions`: which nodes hold which partitions, as this node sees it, and what is on its way.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::nodes::NodesReport;
use crate::ops::context::Context;
use tidings_cluster::RoutingTable;

/// Who holds what.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct PartitionsReport {
    /// The node whose view this is.
    pub node: String,
    /// How many partitions the cluster has.
    pub partitions: u16,
    /// By region and name.
    pub nodes: Vec<NodePartitions>,
    /// By partition.
    pub movements: Vec<Movement>,
}

/// The partitions of a node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodePartitions {
    pub id: String,
    pub region: String,
    /// Those for which it answers in its region, in ascending order.
    pub owned: Vec<u16>,
    /// Those of which it has a copy, the owned ones included, in ascending order.
    pub held: Vec<u16>,
}

/// A partition on its way to a node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Movement {
    pub partition: u16,
    pub from: String,
    pub to: String,
    /// How long it has taken so far.
    pub seconds: f64,
}

impl PartitionsReport {
    pub(in crate::ops) fn new(context: &Context, all: &NodesReport) -> Self {
        let mut nodes = match context.router.routes() {
            Some(routes) => of_table(&routes.table),
            None => {
                let (id, region) = (context.settings.node.id.clone(), context.settings.node.region.clone());
                let every: Vec<u16> = (0..all.partitions).collect();
                vec![NodePartitions { id, region, owned: every.clone(), held: every }]
            }
        };
        nodes.sort_by(|a, b| (&a.region, &a.id).cmp(&(&b.region, &b.id)));
        let reports = all.nodes.iter().filter_map(|row| Some((&row.id, row.report.as_ref()?)));
        let movements = reports.flat_map(|(to, report)| {
            report.transfers.iter().map(|transfer| Movement {
                partition: transfer.partition.0,
                from: transfer.from.clone(),
                to: to.clone(),
                seconds: transfer.seconds,
            })
        });
        let mut movements: Vec<_> = movements.collect();
        movements.sort_by_key(|movement| movement.partition);
        Self { node: all.node.clone(), partitions: all.partitions, nodes, movements }
    }
}

fn of_table(table: &RoutingTable) -> Vec<NodePartitions> {
    let empty = |node: &tidings_cluster::TableNode| NodePartitions {
        id: node.id.to_string(),
        region: node.region.to_string(),
        owned: Vec::new(),
        held: Vec::new(),
    };
    let mut nodes: Vec<_> = table.nodes().iter().map(empty).collect();
    for partition in table.partitions().iter() {
        let mut before = None;
        for node in table.candidates(partition) {
            let region = &table.node(*node).region;
            nodes[node.index()].held.push(partition.0);
            // The first candidate of a region answers there.
            if before != Some(region) {
                nodes[node.index()].owned.push(partition.0);
            }
            before = Some(region);
        }
    }
    nodes
}
