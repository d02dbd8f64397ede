//! `/api/v1/nodes`: all nodes of the cluster, each by its own report.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::row::{Answer, NodeRow};
use super::summary::NodeSummary;
use super::warnings::{self, Warning};
use crate::ops::ask;
use crate::ops::context::Context;
use crate::partition::MemberState;
use tidings_cluster::rpc::Topic;

/// All nodes of a cluster, as one of them learned by asking the others.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodesReport {
    /// The node that asked the others.
    pub node: String,
    /// When it did, in milliseconds since the Unix epoch.
    pub wall_millis: u64,
    /// How many partitions the cluster has.
    pub partitions: u16,
    /// By region and name.
    pub nodes: Vec<NodeRow>,
    /// What an operator should look at.
    pub warnings: Vec<Warning>,
}

impl NodesReport {
    /// Asks all nodes.
    pub(in crate::ops) async fn gather(context: &Context) -> Self {
        let asked = ask::others::<NodeSummary>(context, Topic::Node).await;
        let mut nodes: Vec<NodeRow> = asked.into_iter().map(NodeRow::from).collect();
        let own = &context.settings.node;
        let status = context.cluster.as_ref().map(|view| view.status.now.load_full());
        let me = status.iter().flat_map(|status| &status.members).find(|member| member.id == own.id);
        nodes.push(NodeRow {
            id: own.id.clone(),
            region: own.region.clone(),
            state: me.map_or(MemberState::Up, |me| me.state),
            answer: Answer::Reported,
            took_millis: None,
            report: Some(NodeSummary::new(context)),
        });
        nodes.sort_by(|a, b| (&a.region, &a.id).cmp(&(&b.region, &b.id)));
        Self {
            node: own.id.clone(),
            wall_millis: context.clock.now().wall_millis,
            partitions: context.settings.cluster.partitions,
            warnings: warnings::of(&nodes),
            nodes,
        }
    }
}
