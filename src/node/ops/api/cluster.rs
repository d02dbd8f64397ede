//! `/api/v1/cluster`: the cluster as this node sees it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::{ObjectBuilder, OneOfBuilder, Ref, Schema, Type};

use super::clients::BusyClient;
use crate::ops::context::Context;
use crate::ops::metrics;
use crate::partition::ManagerStatus;
use tidings_cluster::gossip::clocks::ClockReading;

/// The cluster as one node sees it.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct ClusterStatus {
    /// The node that reports.
    pub node: String,
    pub region: String,
    /// What keeps this node or others from being part of the cluster, as a sentence.
    #[serde(default)]
    pub conflict: Option<String>,
    /// The clocks of all nodes heard from within the last minute, members or not.
    #[serde(default)]
    pub clocks: Vec<ClockStatus>,
    /// The client that sends the most requests to the node that reports.
    #[serde(default)]
    pub busiest_client: Option<BusyClient>,
    /// Limits that the node that reports has reached, so that it stores no new `swarms` or no new `peers`.
    #[serde(default)]
    pub limits_reached: Vec<String>,
    /// `None` for a node without a cluster.
    #[serde(flatten)]
    #[schema(schema_with = all_or_none)]
    pub cluster: Option<ManagerStatus>,
}

/// The fields of a member of a cluster, or none of them.
fn all_or_none() -> Schema {
    let none = ObjectBuilder::new().property("members", ObjectBuilder::new().schema_type(Type::Null));
    OneOfBuilder::new().item(none).item(Ref::from_schema_name("ManagerStatus")).into()
}

/// The clock of another node.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct ClockStatus {
    pub node: String,
    /// How far it is ahead of the clock of the node that reports; negative if it is behind.
    pub skew_seconds: f64,
    /// It is too far off for both nodes to be in one cluster.
    pub refused: bool,
}

impl From<ClockReading> for ClockStatus {
    fn from(reading: ClockReading) -> Self {
        let refused = reading.is_far();
        Self { node: reading.node.to_string(), skew_seconds: reading.millis as f64 / 1000.0, refused }
    }
}

impl ClusterStatus {
    pub(in crate::ops) fn new(context: &Context) -> Self {
        let view = context.cluster.as_ref();
        let uptime = context.clock.uptime();
        let clocks = view.map(|view| view.clocks.readings(uptime)).unwrap_or_default();
        let totals = metrics::totals(&context.router.owners().load());
        Self {
            conflict: view.and_then(|view| view.conflict.borrow().as_ref().map(ToString::to_string)),
            clocks: clocks.into_iter().map(Into::into).collect(),
            busiest_client: BusyClient::list(context, 1).pop(),
            limits_reached: metrics::limits_reached(&totals, &context.settings.limits),
            node: context.settings.node.id.clone(),
            region: context.settings.node.region.clone(),
            cluster: context.cluster.as_ref().map(|cluster| ManagerStatus::clone(&cluster.status.now.load())),
        }
    }
}
