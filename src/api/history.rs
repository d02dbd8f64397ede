//! The last hour of each node's load.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Duration that each [`HistoryPoint`] covers.
pub const HISTORY_STEP_SECONDS: u64 = 10;
/// Maximum number of points per node: one hour.
pub const HISTORY_POINTS: usize = 360;

/// Response of `GET /api/v1/history`. Each node keeps its own history in memory, so a restart clears it.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct HistoryReport {
    /// Time of collection.
    pub time_unix_millis: u64,
    /// The nodes that responded, sorted by region and id.
    pub nodes: Vec<NodeHistory>,
    /// Ids of the nodes whose history is unavailable.
    pub missing: Vec<String>,
}

/// The history of one node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodeHistory {
    /// The node's `node.id`.
    pub id: String,
    /// The node's `node.region`.
    pub region: String,
    /// One point per ten seconds, oldest first.
    pub points: Vec<HistoryPoint>,
}

/// A node's load during ten seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct HistoryPoint {
    /// End of the period, a multiple of ten by the node's clock.
    pub time_unix_seconds: u64,
    /// Announces served to the node's own clients.
    pub announces_per_second: f64,
    /// Valid requests that the node failed to serve.
    pub errors_per_second: f64,
    /// 99th percentile of the announce latency; null without announces.
    pub p99_millis: Option<f64>,
    /// Maximum replication lag towards any live node; null without one.
    pub lag_seconds: Option<f64>,
    /// Whether the node took over partitions from a failed owner.
    pub failover: bool,
}
