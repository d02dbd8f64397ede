//! Details of a single node, its background workers and its clients.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Response of `GET /api/v1/node`. Counts are as of each owner actor's last tick.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodeReport {
    /// The node's `node.id`.
    pub id: String,
    /// The node's `node.region`.
    pub region: String,
    /// Tidings version.
    pub version: String,
    /// Time since the node started.
    pub uptime_seconds: u64,
    /// Bound listen addresses.
    pub addresses: Addresses,
    /// Number of threads that serve announces.
    pub threads: usize,
    /// Number of partitions in the cluster.
    pub partitions: u16,
    /// Number of stored swarms.
    pub swarms: ByFamily<usize>,
    /// Number of stored peers.
    pub peers: ByFamily<PeersByRole>,
    /// Counts for each owner actor.
    pub owners: Vec<OwnerReport>,
    /// Number of times that an owner was restarted after a failure.
    pub owner_restarts: u64,
    /// Configured capacity limits.
    pub limits: LimitsReport,
    /// Snapshot status; null without a data directory.
    pub snapshots: Option<SnapshotsReport>,
    /// Memory usage; null if `/proc` is unavailable.
    pub memory: Option<MemoryReport>,
}

/// Listen addresses of a node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Addresses {
    /// UDP tracker addresses.
    #[schema(value_type = Vec<String>)]
    pub udp: Vec<SocketAddr>,
    /// HTTP tracker addresses.
    #[schema(value_type = Vec<String>)]
    pub http: Vec<SocketAddr>,
    /// Whether the HTTP addresses also accept TLS.
    pub tls: bool,
    /// Admin API address.
    #[schema(value_type = Option<String>)]
    pub admin: Option<SocketAddr>,
}

/// A value for each address family.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ByFamily<T> {
    /// Value for IPv4.
    pub ipv4: T,
    /// Value for IPv6.
    pub ipv6: T,
}

/// Peer counts by role.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct PeersByRole {
    /// Peers that are downloading.
    pub leechers: usize,
    /// Incomplete peers that are no longer downloading (BEP 21).
    pub partial_seeds: usize,
    /// Peers that have the whole torrent.
    pub seeders: usize,
    /// Tombstones of peers that have stopped.
    pub stopped: usize,
}

/// Counts of one owner actor.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct OwnerReport {
    /// Zero-based index of the owner on its node.
    pub index: usize,
    /// Requests queued or in progress.
    pub in_flight: usize,
    /// Number of stored swarms.
    pub swarms: ByFamily<usize>,
    /// Number of stored peers.
    pub peers: ByFamily<PeersByRole>,
    /// Peers not stored because of a capacity limit.
    pub peers_rejected: u64,
    /// Peers not stored because of a per-host limit.
    pub host_peers_rejected: u64,
    /// Records removed by expiry.
    pub records_expired: u64,
}

/// Capacity limits of a node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct LimitsReport {
    /// Maximum number of swarms on the node.
    pub max_swarms: usize,
    /// Maximum number of peers on the node.
    pub max_peers: usize,
    /// Maximum number of peers in one swarm.
    pub max_peers_per_swarm: u32,
    /// Maximum number of peers of one host, across all swarms.
    pub max_peers_per_host: usize,
    /// Maximum number of peers of one host in one swarm.
    pub max_swarm_peers_per_host: u32,
    /// Maximum number of pending requests for one owner actor.
    pub max_in_flight_per_owner: usize,
    /// Maximum number of open HTTP tracker connections.
    pub max_http_connections: usize,
}

/// Snapshot status of a node.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct SnapshotsReport {
    /// The last complete snapshot; null before the first.
    pub last: Option<LastSnapshot>,
    /// Number of failed snapshot operations.
    pub errors: u64,
    /// Records restored from snapshots.
    pub restored_records: u64,
    /// Snapshot files found to be corrupt.
    pub corrupt_files: u64,
}

/// A complete snapshot.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct LastSnapshot {
    /// Time since all changes were last synced to disk.
    pub age_seconds: u64,
    /// Duration of the last compaction of a snapshot file.
    pub duration_millis: u64,
    /// Size on disk.
    pub bytes: u64,
    /// Number of records written.
    pub records: u64,
}

/// Memory usage of the node's process.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct MemoryReport {
    /// Resident set size.
    pub resident_bytes: u64,
    /// Virtual memory size.
    pub virtual_bytes: u64,
}

/// Response of `GET /api/v1/clients`, estimated from a 1-in-16 sample of requests.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ClientsReport {
    /// Up to 20 clients with the highest request rates, busiest first.
    pub busiest: Vec<BusyClient>,
    /// Announces by client program, in descending order.
    pub programs: Vec<ClientProgram>,
}

/// An element of the response of `GET /api/v1/clients/addresses`: a client with a high request rate, by its address.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct BusyAddress {
    /// Its IPv4 address or IPv6 /64, as an entry for the list `blocked-networks`.
    pub network: String,
    /// Its pseudonym in traces and in `GET /api/v1/clients`.
    pub client: String,
    /// Rate over the last five to ten minutes, including rejected requests.
    pub requests_per_second: f64,
}

/// A client with a high request rate.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct BusyClient {
    /// Pseudonym for the client's address. It is the same on all nodes, and rotates at midnight UTC.
    pub client: String,
    /// Rate over the last five to ten minutes, including rejected requests.
    pub requests_per_second: f64,
}

/// Announce count of one BitTorrent client program.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ClientProgram {
    /// Name of the program.
    pub program: String,
    /// Announces since the node started.
    pub announces: u64,
}

/// Response of `GET /api/v1/workers`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct WorkersReport {
    /// The workers of this node, sorted by name.
    pub workers: Vec<WorkerStatus>,
}

/// Status of a long-running task.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct WorkerStatus {
    /// Unique name, also used as the `worker` label of metrics.
    pub name: String,
    /// Current lifecycle state.
    pub state: WorkerState,
    /// Number of panics and unexpected exits since the node started.
    pub failures: u64,
    /// Cause of the last failure; null if there was none.
    pub last_error: Option<String>,
}

/// Lifecycle state of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum WorkerState {
    /// Working, or waiting for work.
    Running,
    /// Failed, and will restart after a backoff.
    Restarting,
    /// Failed, and stays down until the node is restarted.
    Failed,
    /// Stopped because the node is shutting down.
    Stopped,
}
