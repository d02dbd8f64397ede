//! Cluster-wide node summaries and warnings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ClientProgram, MemberState, SiteReport, Transfer};

/// Response of `GET /api/v1/nodes`, which one node collects from all others.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodesReport {
    /// Id of the collecting node.
    pub node: String,
    /// Time of collection.
    pub time_unix_millis: u64,
    /// Timeout for the most distant node. Each node's timeout grows with its round-trip time.
    #[serde(default)]
    pub timeout_millis: u64,
    /// Number of partitions in the cluster.
    pub partitions: u16,
    /// All nodes, sorted by region and id.
    pub nodes: Vec<NodeRow>,
    /// Conditions that need attention, most severe first.
    pub warnings: Vec<Warning>,
}

/// A node and the summary that it reported.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodeRow {
    /// The node's `node.id`.
    pub id: String,
    /// The node's `node.region`.
    pub region: String,
    /// State as seen by the collecting node.
    pub state: MemberState,
    /// Result of the request for the node's summary.
    pub report_status: ReportStatus,
    /// Duration of the request for the summary; null for the collecting node and if the request failed.
    pub latency_millis: Option<f64>,
    /// The summary; present if `report_status` is `reported`.
    pub report: Option<NodeSummary>,
}

/// Result of requesting a node's summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReportStatus {
    /// The node returned its summary.
    Reported,
    /// Both nodes are gateway nodes, which have no links to each other.
    NotLinked,
    /// The node is not connected, or did not respond in time.
    NotResponding,
    /// The node responded without a usable summary, for example because it is starting.
    NoReport,
}

/// A node's summary of its own state.
// Also sent between nodes. The defaults allow fields to be added in a rolling upgrade.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct NodeSummary {
    /// Tidings version.
    pub version: String,
    /// Time since the node started.
    pub uptime_seconds: u64,
    /// Whether the node is handing off its partitions before it stops.
    pub leaving: bool,
    /// Rates and latencies over the last five seconds.
    pub load: LoadSummary,
    /// Event counts for each SLO over the last ten minutes.
    pub objectives: Vec<ObjectiveSummary>,
    /// Number of swarms in both address families, as of the owners' last tick.
    pub swarms: u64,
    /// Number of torrents with peers in either address family. Estimated from a sample if there are thousands.
    pub torrents: u64,
    /// Number of peers in both address families, excluding stopped peers.
    pub peers: u64,
    /// Number of peers that are seeders.
    pub seeders: u64,
    /// Capacity limits that the node has reached: `swarms`, `peers` or both.
    pub limits_reached: Vec<String>,
    /// Background workers that have failed at least once since the node started.
    pub failed_workers: Vec<crate::WorkerStatus>,
    /// Announces by client program since the node started.
    pub programs: Vec<ClientProgram>,
    /// Replies sent without the replica acknowledgement that `cluster.ack` requires, since the node started.
    pub unreplicated_replies: u64,
    /// Resident set size; null if unavailable.
    pub memory_bytes: Option<u64>,
    /// Number of partitions that the node owns in its region.
    pub owned: u64,
    /// Number of partitions that the node holds.
    pub held: u64,
    /// Number of partitions assigned to the node.
    pub assigned: u64,
    /// Number of partitions with too few copies in the node's region.
    pub under_replicated: u64,
    /// Inbound handoffs in progress.
    pub transfers: Vec<Transfer>,
    /// Time until emergency mode expires; 0 if inactive.
    pub emergency_seconds: u64,
    /// Description of a conflict that keeps this or another node out of the cluster.
    pub conflict: Option<String>,
    /// Lasting network faults between this node and others, most important first.
    #[serde(default)]
    pub network_faults: Vec<String>,
    /// Last report of the site's edge agent; null without an agent.
    pub site: Option<SiteReport>,
    /// Links to other nodes, at most 1,024.
    pub links: Vec<LinkSummary>,
}

/// Rates and latencies over the last five seconds.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct LoadSummary {
    /// Announces served to the node's own clients.
    pub announces_per_second: f64,
    /// Requests that were dropped, expired or found no owner.
    pub errors_per_second: f64,
    /// Requests shed because an owner's queue was full; included in `errors_per_second`.
    pub shed_per_second: f64,
    /// Announces served from the stale cache because no holder was reachable.
    pub stale_per_second: f64,
    /// Median time from receipt of an announce to its reply; null without announces.
    pub p50_millis: Option<f64>,
    /// 99th percentile of the time from receipt of an announce to its reply; null without announces.
    pub p99_millis: Option<f64>,
}

/// Event counts for one service-level objective.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ObjectiveSummary {
    /// Id of the objective, as in the `slo` label of the Prometheus rules.
    pub slo: String,
    /// Requests that violated the objective.
    pub bad: u64,
    /// Requests that the objective applies to.
    pub total: u64,
}

/// A link, as seen by the node that opened it. Statistics cover the last minute, at four pings per second.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct LinkSummary {
    /// Id of the remote node.
    pub node: String,
    /// Connection state.
    pub state: LinkHealth,
    /// Median round-trip time; null if no ping succeeded.
    pub p50_millis: Option<f64>,
    /// 95th percentile of the round-trip time; null if no ping succeeded.
    pub p95_millis: Option<f64>,
    /// Fraction of pings lost, from 0 to 1.
    pub loss_ratio: Option<f64>,
    /// Age of the oldest change that the remote node has not acknowledged.
    #[serde(default)]
    pub lag_seconds: Option<f64>,
    /// Offset of the remote clock, positive if ahead; null if the node was not seen in the last minute.
    pub skew_seconds: Option<f64>,
}

/// Connection state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkHealth {
    /// Connected and responsive.
    Up,
    /// Connected, but requests time out.
    Unresponsive,
    /// Not connected; retrying.
    Connecting,
    /// The handshake was rejected.
    Rejected,
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Warning {
    /// Machine-readable category.
    pub kind: WarningKind,
    /// Id of the affected node or region.
    pub subject: String,
    /// Human-readable description.
    pub message: String,
}

/// Category of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    /// A node is down.
    NodeDown,
    /// A live node did not return its summary in time.
    NotResponding,
    /// Gossip and the link disagree on whether a node is reachable.
    LostGossip,
    /// A region has too few copies of some partitions.
    UnderReplicated,
    /// A node is serving announces from its stale cache.
    StaleResponses,
    /// A node is shedding requests.
    Shedding,
    /// A node's clock differs from most others.
    ClockSkew,
    /// A conflict keeps a node out of the cluster.
    Conflict,
    /// A node cannot reach its seeds, or traffic between two nodes is partly blocked.
    NetworkFault,
    /// Emergency mode is active.
    Emergency,
    /// A site's clients are steered to other sites.
    SiteDepreferenced,
    /// A node has reached its limit of swarms or peers.
    LimitReached,
    /// A background worker of a node has failed.
    WorkerFailed,
}
