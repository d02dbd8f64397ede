//! The node's metric catalogue.
//!
//! Names follow <https://prometheus.io/docs/practices/naming/>. Labels have low cardinality and never contain
//! client-controlled values.

/// The definition of a metric family.
#[derive(Debug)]
pub struct Metric {
    /// Full name, including the unit and `_total` suffixes.
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Kind {
    /// A monotonically increasing count.
    Counter,
    /// A value that can go up and down.
    Gauge,
    /// Distribution of durations, in seconds.
    Histogram,
}

/// Defines metric constants and an `ALL` slice that lists them.
macro_rules! catalogue {
    ($(pub const $name:ident: Metric = $metric:expr;)*) => {
        $(pub const $name: Metric = $metric;)*

        /// Every metric in this catalogue.
        pub const ALL: &[&Metric] = &[$(&$name),*];
    };
}

pub(super) use catalogue;

catalogue! {
pub const BUILD_INFO: Metric = gauge("tidings_build_info", &["version"], "Build information; always 1.");

pub const NODE_INFO: Metric = gauge("tidings_node_info", &["node", "region"], "Node ID and region; always 1.");

pub const CONDITION: Metric = gauge(
    "tidings_condition",
    &["condition", "subject", "severity"],
    "1 for each health condition that this node has raised. The subject is a node, a link or a region.",
);

pub const REQUESTS: Metric = counter(
    "tidings_requests_total",
    &["transport", "family", "action", "outcome", "reason"],
    "Client requests, counted when the reply is written or abandoned. The outcome is ok, refused, invalid or failed.",
);
pub const ANNOUNCE_WARNINGS: Metric = counter(
    "tidings_announce_warnings_total",
    &["reason"],
    "Requests that were served, but had to be repeated, or whose peer was not stored, got a wrong address or was kept \
     out of its swarm.",
);
pub const ANNOUNCE_DURATION: Metric = histogram(
    "tidings_announce_duration_seconds",
    &["transport", "family", "source"],
    "Time from the socket read to the reply of a served announce, including accounting, by reply source: owner, \
     replica, remote_region or stale.",
);
pub const REQUESTS_SHED: Metric = counter(
    "tidings_requests_shed_total",
    &[],
    "Requests shed because their owner actor reached its in-flight limit.",
);
pub const UDP_REPLIES: Metric = counter("tidings_udp_replies_total", &[], "UDP replies sent.");

pub const UDP_RECEIVE_QUEUE: Metric = gauge(
    "tidings_udp_receive_queue_bytes",
    &[],
    "Memory used by datagrams waiting in the receive queues of the announce sockets.",
);
pub const UDP_RECEIVE_QUEUE_LIMIT: Metric = gauge(
    "tidings_udp_receive_queue_limit_bytes",
    &[],
    "Total receive buffer size of the announce sockets, divided equally among them.",
);

pub const EVENT_LOOP_LAG: Metric = histogram(
    "tidings_event_loop_lag_seconds",
    &["thread"],
    "Event loop lag, sampled 4 to 50 times per second, depending on the load, with millisecond resolution.",
);
pub const ACTIVE_THREADS: Metric =
    gauge("tidings_active_threads", &[], "Serving threads that the present load needs, up to announce.threads.");

pub const HTTP_CONNECTIONS: Metric = gauge("tidings_http_connections", &[], "Open HTTP connections.");
pub const HTTP_CONNECTIONS_LIMIT: Metric =
    gauge("tidings_http_connections_limit", &[], "Maximum open HTTP connections (limits.max_http_connections).");
pub const HTTP_CONNECTIONS_ACCEPTED: Metric =
    counter("tidings_http_connections_accepted_total", &[], "HTTP connections accepted and served.");
pub const HTTP_CONNECTIONS_TIMED_OUT: Metric =
    counter("tidings_http_connections_timed_out_total", &[], "HTTP connections that timed out waiting for a request.");
pub const HTTP_CONNECTION_PANICS: Metric =
    counter("tidings_http_connection_panics_total", &[], "HTTP connection tasks that panicked.");

pub const WEBTORRENT_SOCKETS: Metric =
    gauge("tidings_webtorrent_sockets", &[], "Open WebSockets. They also count as HTTP connections.");
pub const WEBTORRENT_SWARMS: Metric =
    gauge("tidings_webtorrent_swarms", &[], "WebRTC swarms that this node owns. Each swarm counts on one node.");
pub const WEBTORRENT_PEERS: Metric =
    gauge("tidings_webtorrent_peers", &[], "WebRTC peers on this node's sockets, once for each of their sockets.");

pub const DOWNLOADS: Metric = gauge(
    "tidings_downloads",
    &[],
    "This node's share of the downloads of listed and active torrents. The sum over one region is the total.",
);
pub const DOWNLOADS_MISSED: Metric =
    counter("tidings_downloads_missed_total", &[], "Reported downloads that were not counted, because of a host's share or a limit, or because no disk took them in time.");
pub const TORRENTS_WITHOUT_SEEDER: Metric = gauge(
    "tidings_torrents_without_seeder",
    &[],
    "Listed torrents that this node owns, and that had a seeder but now have neither a seeder nor a web seed. The sum over one region is the total.",
);
pub const SWARMS: Metric =
    gauge("tidings_swarms", &["family"], "Swarms stored, including swarms that contain only tombstones.");
pub const SWARMS_LIMIT: Metric =
    gauge("tidings_swarms_limit", &[], "Maximum number of swarms across both address families (limits.max_swarms).");
pub const PEERS: Metric = gauge("tidings_peers", &["family", "role"], "Peers stored, by role in the swarm.");
pub const PEERS_LIMIT: Metric = gauge(
    "tidings_peers_limit",
    &[],
    "Maximum number of peers and tombstones across both address families (limits.max_peers).",
);
pub const TOMBSTONES: Metric =
    gauge("tidings_tombstones", &["family"], "Stopped peers retained until their TTL expires.");
pub const RECORDS_EXPIRED: Metric = counter(
    "tidings_records_expired_total",
    &["owner"],
    "Peers and tombstones expired. Resets when the owner actor restarts.",
);
pub const PEERS_REJECTED: Metric = counter(
    "tidings_peers_rejected_total",
    &["owner"],
    "New peers served but not stored because of a capacity limit. Resets when the owner actor restarts.",
);
pub const HOST_PEERS_REJECTED: Metric = counter(
    "tidings_host_peers_rejected_total",
    &["owner"],
    "New peers served but not stored because of a per-host limit. Resets when the owner actor restarts.",
);
pub const LIMIT_REACHED: Metric =
    gauge("tidings_limit_reached", &["limit"], "1 while the node is within 1% of its swarm or peer limit.");

pub const CLIENT_ANNOUNCES: Metric = counter(
    "tidings_client_announces_total",
    &["program"],
    "Announces by client software, estimated from a 1-in-16 sample.",
);
pub const TOP_CLIENT: Metric = gauge(
    "tidings_top_client_requests_per_second",
    &[],
    "Request rate of the busiest client over the last 5 to 10 minutes.",
);
pub const EMERGENCY: Metric = gauge("tidings_emergency_mode", &[], "1 while the node is in emergency mode.");

pub const WORKER_UP: Metric = gauge("tidings_worker_up", &["worker"], "1 while a background worker is running.");
pub const WORKER_FAILURES: Metric =
    counter("tidings_worker_failures_total", &["worker"], "Panics and unexpected exits of a background worker.");

pub const OWNER_RESTARTS: Metric =
    counter("tidings_owner_restarts_total", &[], "Owner actors restarted after a panic.");
pub const OWNER_IN_FLIGHT: Metric =
    gauge("tidings_owner_requests_in_flight", &["owner"], "Requests in flight to an owner actor.");
pub const OWNER_IN_FLIGHT_LIMIT: Metric = gauge(
    "tidings_owner_requests_in_flight_limit",
    &[],
    "Maximum requests in flight to one owner actor; requests above it are shed (limits.max_in_flight).",
);

pub const SNAPSHOT_TIMESTAMP: Metric = gauge(
    "tidings_snapshot_last_timestamp_seconds",
    &[],
    "Unix time up to which all changes are synced to the snapshot; 0 before the first sync.",
);
pub const SNAPSHOT_DURATION: Metric =
    gauge("tidings_snapshot_last_duration_seconds", &[], "Duration of the last compaction of a snapshot file.");
pub const SNAPSHOT_SIZE: Metric =
    gauge("tidings_snapshot_last_size_bytes", &[], "Size of the snapshot files at the last sync, in bytes.");
pub const SNAPSHOT_RECORDS: Metric =
    gauge("tidings_snapshot_last_records", &[], "Peers and tombstones in the last complete snapshot.");
pub const SNAPSHOT_ERRORS: Metric =
    counter("tidings_snapshot_errors_total", &[], "Failed writes of a snapshot file.");
pub const SNAPSHOT_RESTORED_RECORDS: Metric = counter(
    "tidings_snapshot_restored_records_total",
    &[],
    "Peers and tombstones restored from snapshots, at startup or after an owner actor restarts.",
);
pub const SNAPSHOT_CORRUPT_FILES: Metric =
    counter("tidings_snapshot_corrupt_files_total", &[], "Corrupt snapshot files quarantined.");

pub const DAMAGED_FILES: Metric = counter(
    "tidings_damaged_files_total",
    &["data"],
    "Damaged files found in node.data_dir, including those that were repaired at once. `data` is tables, snapshots or \
     ledger.",
);
pub const DATA_DISK_SIZE: Metric =
    gauge("tidings_data_disk_size_bytes", &[], "Size of the file system of node.data_dir, as of the last snapshot.");
pub const DATA_DISK_AVAILABLE: Metric = gauge(
    "tidings_data_disk_available_bytes",
    &[],
    "Space available on the file system of node.data_dir, as of the last snapshot.",
);

pub const MEMBERS: Metric = gauge(
    "tidings_cluster_members",
    &["state"],
    "Cluster members by state: up, unreachable (alive in gossip but not over RPC), leaving, left or down.",
);
pub const NODE_ALIVE: Metric = gauge(
    "tidings_cluster_node_alive",
    &["node"],
    "1 if gossip reports a remote node as alive. The series is removed once the node has been down for the peer TTL.",
);
pub const NODE_LEAVING: Metric = gauge(
    "tidings_cluster_node_leaving",
    &["node"],
    "1 if a remote node is leaving or stopping, or has done so gracefully, until it restarts or expires from gossip.",
);
pub const PARTITIONS: Metric = gauge(
    "tidings_cluster_partitions",
    &["role"],
    "Partitions that this node serves (owned), has in sync (held) and should hold (assigned).",
);
pub const UNDER_REPLICATED: Metric =
    gauge("tidings_cluster_under_replicated_partitions", &[], "Partitions with too few replicas in this region.");
pub const HANDOFFS_IN_PROGRESS: Metric =
    gauge("tidings_cluster_handoffs_in_progress", &[], "Partitions being transferred to this node.");
pub const FAILOVERS: Metric =
    counter("tidings_cluster_failovers_total", &[], "Partitions that failed over to this node.");
pub const PULLS: Metric = counter(
    "tidings_cluster_pulls_total",
    &["purpose"],
    "Partition pulls, for a new assignment (handoff) or anti-entropy (repair).",
);
pub const DIGEST_MISMATCHES: Metric =
    counter("tidings_cluster_digest_mismatches_total", &[], "Anti-entropy comparisons that found a digest mismatch.");
pub const DIGEST_REBUILDS: Metric =
    counter("tidings_cluster_digest_rebuilds_total", &[], "Incremental digests that were found corrupt and rebuilt.");
pub const MERGED_RECORDS: Metric = counter(
    "tidings_replication_merged_records_total",
    &["result"],
    "Records received by delta or pull, by whether they were new to this node or redundant.",
);
pub const PULLED_RECORDS: Metric =
    counter("tidings_cluster_pulled_records_total", &["purpose"], "Records received by pulls.");
pub const PULLED_BYTES: Metric =
    counter("tidings_cluster_pulled_bytes_total", &["purpose"], "Bytes received by pulls.");
pub const ROUTED: Metric = counter(
    "tidings_routed_announces_total",
    &["route"],
    "Announces forwarded within the region (region) or to another one (cross_region), forwarded again (retried), \
     without a reachable holder (no_holder), and handled for other nodes (served).",
);
pub const HEDGES: Metric = counter(
    "tidings_hedges_total",
    &["result"],
    "Overdue announces and scrapes for which the next holder replied first (won) or did not (lost), or was not asked \
     because the budget was spent (throttled).",
);
pub const RESIDENCY_VIOLATIONS: Metric = counter(
    "tidings_data_residency_violations_total",
    &[],
    "Replication batches rejected for violating the source region's cluster.replicate policy.",
);
pub const STALE_REPLIES: Metric = counter(
    "tidings_stale_replies_total",
    &[],
    "Announces served from the stale cache because no holder was reachable.",
);
pub const REPLICATED_RECORDS: Metric = counter(
    "tidings_replicated_records_total",
    &["scope"],
    "Records queued for replication within the region (region) or to other regions (cross_region).",
);
pub const REPLICATION_QUEUE: Metric =
    gauge("tidings_replication_queue_bytes", &["node"], "Size of the replication queue for a remote node.");
pub const REPLICATION_QUEUE_LIMIT: Metric = gauge(
    "tidings_replication_queue_limit_bytes",
    &[],
    "Maximum size of all replication queues together (limits.max_hint_queue_size).",
);
pub const REPLICATION_LAG: Metric =
    gauge("tidings_replication_lag_seconds", &["node"], "Age of the oldest change that a node has not acknowledged.");
pub const REPLICATION_DROPPED: Metric = counter(
    "tidings_replication_dropped_records_total",
    &["node"],
    "Records dropped from a full replication queue and left to anti-entropy. If node is empty, it had left the cluster.",
);
pub const REPLICATION_DELIVERED: Metric = counter(
    "tidings_replication_delivered_records_total",
    &["node"],
    "Records replicated to a remote node since that node started.",
);
pub const REPLICATION_DELIVERED_BYTES: Metric = counter(
    "tidings_replication_delivered_bytes_total",
    &["node"],
    "Bytes replicated to a remote node since that node started.",
);
pub const RPC_LINK_UP: Metric =
    gauge("tidings_rpc_link_up", &["node"], "1 if the link to a remote node accepts requests.");
pub const RPC_BREAKER_TRIPS: Metric = counter(
    "tidings_rpc_circuit_breaker_trips_total",
    &["node"],
    "Times the circuit breaker for a remote node opened because the node was silent.",
);
pub const RPC_TIMEOUTS: Metric =
    counter("tidings_rpc_timeouts_total", &["node"], "RPCs to a remote node that timed out.");
pub const RPC_BYTES: Metric =
    counter("tidings_rpc_bytes_total", &["node", "direction"], "Bytes sent and received on outbound links.");
pub const RPC_IN_FLIGHT: Metric =
    gauge("tidings_rpc_requests_in_flight", &["node", "class"], "RPCs in flight to a remote node.");
pub const RPC_IN_FLIGHT_LIMIT: Metric =
    gauge("tidings_rpc_requests_in_flight_limit", &["class"], "Maximum number of RPCs in flight per remote node.");
pub const RPC_QUEUE: Metric =
    gauge("tidings_rpc_queue_bytes", &["node", "class"], "Size of the send queue for a remote node.");
pub const RPC_QUEUE_LIMIT: Metric =
    gauge("tidings_rpc_queue_limit_bytes", &["class"], "Maximum size of each RPC send queue.");
pub const RPC_REJECTED: Metric = counter(
    "tidings_rpc_rejected_total",
    &["node", "class"],
    "RPCs rejected before sending: not connected, circuit breaker open or queue full.",
);
pub const RPC_INBOUND: Metric = gauge("tidings_rpc_inbound_connections", &[], "Open inbound RPC connections.");
pub const RPC_INBOUND_REJECTED: Metric = counter(
    "tidings_rpc_inbound_rejected_total",
    &["reason"],
    "Inbound RPC connections closed because of the connection limit (limit), a failed handshake (handshake), a slow \
     reader (slow) or invalid frames (malformed).",
);
pub const GOSSIP_DATAGRAMS: Metric =
    counter("tidings_gossip_datagrams_total", &["outcome"], "Datagrams received on cluster.gossip_listen, by outcome.");
pub const CERTIFICATE_EXPIRY: Metric = gauge(
    "tidings_cluster_certificate_expiry_timestamp_seconds",
    &[],
    "Expiry of this node's cluster certificate, as Unix time.",
);
pub const CLOCK_SKEW: Metric = gauge(
    "tidings_cluster_clock_skew_seconds",
    &["node"],
    "Clock offset of a remote node, positive if it is ahead. Nodes are rejected above 60 seconds.",
);
pub const GOSSIP_RESTARTS: Metric =
    counter("tidings_gossip_restarts_total", &[], "Times gossip stopped unexpectedly and was restarted.");
pub const PROCESS_PAUSES: Metric =
    counter("tidings_process_pauses_total", &[], "Times this process was paused for more than a second.");

pub const LOG_LINES_DROPPED: Metric =
    counter("tidings_log_lines_dropped_total", &[], "Log lines that were dropped, because their reader had stalled or gone.");
pub const TRACE_SPANS: Metric = counter(
    "tidings_trace_spans_total",
    &["outcome"],
    "Trace spans accepted by the collector (exported), dropped because the queue was full (queue_full), or lost \
     because the export failed (failed).",
);

pub const TRACE_QUEUE: Metric = gauge("tidings_trace_queue_spans", &[], "Spans waiting to be exported.");
pub const TRACE_QUEUE_LIMIT: Metric =
    gauge("tidings_trace_queue_limit_spans", &[], "Maximum spans waiting; spans above it are dropped.");

pub const ACCOUNTING_ANNOUNCES: Metric = counter(
    "tidings_accounting_announces_total",
    &["outcome"],
    "Announces that were stored by another node before the reply (replicated), only by this node (local), or by no \
     node (unrecorded).",
);
pub const ACCOUNTING_ANOMALIES: Metric = counter(
    "tidings_accounting_anomalies_total",
    &["kind"],
    "Announces with implausible counters (flagged), announces that arrived after newer ones were archived (late), and \
     accounts that were archived while a node was missing (overflow).",
);
pub const ACCOUNTING_REPAIRED: Metric =
    counter("tidings_accounting_repaired_accounts_total", &[], "Accounts changed by merging another node's copy.");
pub const ACCOUNTING_STORAGE_ERRORS: Metric =
    counter("tidings_accounting_storage_errors_total", &[], "Failed accesses to the journal or the checkpoint.");
pub const ACCOUNTING_UNSETTLED: Metric =
    gauge("tidings_accounting_unsettled_announces", &[], "Announces in memory that await a checkpoint.");
pub const UNIT3D_WRITER: Metric =
    gauge("tidings_unit3d_writer", &[], "1 while this node writes credit to the UNIT3D database.");
pub const UNIT3D_ACCOUNTS: Metric = counter(
    "tidings_unit3d_accounts_total",
    &["outcome"],
    "Account updates that were committed (written), or skipped because the user is missing (orphaned) or \
     the database refused the row (rejected).",
);
pub const UNIT3D_UNWRITTEN_AGE: Metric = gauge(
    "tidings_unit3d_unwritten_age_seconds",
    &[],
    "Upper bound for the age of the oldest credit that the UNIT3D database lacks. Up to 15 s is normal.",
);
pub const UNIT3D_ERRORS: Metric =
    counter("tidings_unit3d_errors_total", &[], "Failed operations on the UNIT3D database.");

pub const EVENTS_WRITTEN: Metric =
    counter("tidings_announce_events_written_total", &[], "Announce events appended to the event files.");
pub const EVENTS_DELIVERED: Metric =
    counter("tidings_announce_events_delivered_total", &[], "Announce events that Kafka has acknowledged.");
pub const EVENTS_DROPPED: Metric = counter(
    "tidings_announce_events_dropped_total",
    &["reason"],
    "Announce events lost because the disk was too slow (queue_full) or failed (write_error), or because the spool \
     reached its limits before Kafka acknowledged them (spool_full) or was unusable (invalid).",
);
pub const EVENTS_BACKLOG: Metric =
    gauge("tidings_announce_events_backlog", &[], "Announce events in the spool that Kafka has not acknowledged.");
pub const EVENTS_SIZE: Metric = gauge("tidings_announce_events_size_bytes", &[], "Size of the event files.");
pub const REPLAYED_RECORDS: Metric = counter(
    "tidings_replayed_records_total",
    &["result"],
    "Records that `tidings events replay` has sent to this node: changed, unchanged, expired, confined, rejected or invalid.",
);

pub const PROCESS_RESIDENT_MEMORY: Metric =
    gauge("process_resident_memory_bytes", &[], "Resident memory size in bytes.");
pub const PROCESS_VIRTUAL_MEMORY: Metric = gauge("process_virtual_memory_bytes", &[], "Virtual memory size in bytes.");
pub const PROCESS_CPU: Metric =
    counter("process_cpu_seconds_total", &[], "Total user and system CPU time spent in seconds.");
pub const PROCESS_OPEN_FDS: Metric = gauge("process_open_fds", &[], "Number of open file descriptors.");
pub const PROCESS_MAX_FDS: Metric = gauge("process_max_fds", &[], "Maximum number of open file descriptors.");
pub const PROCESS_START_TIME: Metric =
    gauge("process_start_time_seconds", &[], "Start time of the process since unix epoch in seconds.");
}

pub(super) const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, labels, help }
}

pub(super) const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, labels, help }
}

const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind: Kind::Histogram, labels, help }
}
