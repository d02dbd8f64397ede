//! Span names and attribute keys. Attributes follow the OpenTelemetry semantic conventions 1.45
//! (<https://opentelemetry.io/docs/specs/semconv/>); custom ones use the `tidings.` namespace.
//!
//! The doc comments in `span` and `key` are user documentation: `docs/reference/spans.md` is generated from them.

/// The `tracing` target for spans that are exported rather than logged.
pub const TARGET: &str = "tidings::trace";
/// The instrumentation scope.
pub const SCOPE: &str = "tidings";

/// Span names.
pub mod span {
    /// An announce, from its arrival until the reply is passed to the kernel (UDP) or the connection (HTTP).
    pub const ANNOUNCE: &str = "announce";
    /// Parsing and admission checks, including time spent on earlier requests in the same batch.
    pub const ADMIT: &str = "admit";
    /// The checks of private mode: credential, user and torrent.
    pub const AUTHORIZE: &str = "authorize";
    /// The wait for the accounting batch to close.
    pub const ACCOUNTING_BATCH: &str = "accounting.batch";
    /// The wait for another node to write the accounting batch to its disk.
    pub const ACCOUNTING_REPLICATE: &str = "accounting.replicate";
    /// The wait for the accounting batch to reach this node's disk.
    pub const ACCOUNTING_WRITE: &str = "accounting.write";
    /// Selection of the serving node.
    pub const ROUTE: &str = "route";
    /// Time queued for the partition owner. Omitted if negligible.
    pub const QUEUE: &str = "queue";
    /// Swarm update and peer selection.
    pub const PARTITION: &str = "partition.announce";
    /// Sending the reply, including the wait for `sendmmsg` (UDP).
    pub const REPLY: &str = "reply";
    /// All processing after dispatch, in a tail-sampled trace that has no finer spans.
    pub const PROCESS: &str = "process";
    /// The RPC that forwards announces, on both client and server.
    pub const CALL_ANNOUNCES: &str = "tidings.Rpc/Announces";
    /// The RPC that takes a WebTorrent announce to its owner, on both client and server.
    pub const CALL_WEBTORRENT: &str = "tidings.Rpc/WebTorrent";
    /// The wait for all nodes to register their WebRTC peers with a new owner.
    pub const SETTLE: &str = "webtorrent.settle";
    /// Sending offers or an answer to another node, until it confirms them.
    pub const RELAY: &str = "webtorrent.relay";
    /// An offer, from its arrival at the recipient's node until it is queued on the socket.
    pub const DELIVER_OFFER: &str = "webtorrent.offer";
    /// The same for an answer.
    pub const DELIVER_ANSWER: &str = "webtorrent.answer";
    /// Delivery of a replication batch, including retries.
    pub const REPLICATE: &str = "replicate";
    /// The RPC that replicates changes, on both client and server.
    pub const CALL_DELTAS: &str = "tidings.Rpc/Deltas";
    /// Merging replicated changes into their swarms.
    pub const MERGE: &str = "partition.merge";
    /// A membership change.
    pub const MEMBERSHIP: &str = "cluster.membership";
    /// A change in partition assignment.
    pub const PLACEMENT: &str = "cluster.placement";
    /// Failover of a failed node's partitions to this node.
    pub const FAILOVER: &str = "cluster.failover";
    /// Transfer of a newly assigned partition to this node.
    pub const HANDOFF: &str = "partition.handoff";
    /// Anti-entropy repair of a partition.
    pub const REPAIR: &str = "partition.repair";
    /// Serving one request of a handoff or repair.
    pub const CALL_PULL: &str = "tidings.Rpc/Pull";
    /// Partition handoff while a node leaves the cluster.
    pub const LEAVE: &str = "cluster.leave";
    /// Compacting a snapshot file.
    pub const SNAPSHOT: &str = "snapshot";
    /// Writing a checkpoint of the accounting ledger.
    pub const CHECKPOINT: &str = "accounting.checkpoint";
    /// An admin API request. It is exported under its method and route, such as `POST /api/v1/emergency`.
    pub const ADMIN_REQUEST: &str = "admin.request";
    /// Reading one part of a backup.
    pub const BACKUP: &str = "backup";
}

/// Attribute keys.
pub mod key {
    /// `udp` or `tcp`.
    pub const NETWORK_TRANSPORT: &str = "network.transport";
    /// `ipv4` or `ipv6`.
    pub(crate) const NETWORK_TYPE: &str = "network.type";
    /// A pseudonym of the client's address, which changes daily.
    pub const CLIENT: &str = "client.address";
    /// A pseudonym of a private tracker's user, which changes daily.
    pub const USER: &str = "user.hash";
    /// ID of the node that the span has waited for.
    pub const SERVER: &str = "server.address";
    /// Why a request or an RPC did not succeed. A refused or invalid request has it too, but not the status `ERROR`.
    pub const ERROR: &str = "error.type";
    /// The method of an HTTP request.
    pub(crate) const HTTP_METHOD: &str = "http.request.method";
    /// The route that an HTTP request has matched.
    pub(crate) const HTTP_ROUTE: &str = "http.route";
    /// Always the route, because the real path may contain a credential.
    pub(crate) const URL_PATH: &str = "url.path";
    /// `http` or `https`.
    pub(crate) const URL_SCHEME: &str = "url.scheme";
    /// The status code of an HTTP response.
    pub(crate) const HTTP_STATUS: &str = "http.response.status_code";
    /// Always `tidings`.
    pub(crate) const RPC_SYSTEM: &str = "rpc.system.name";
    /// The method of a request between nodes.
    pub(crate) const RPC_METHOD: &str = "rpc.method";
    /// `OK`, or the reason why the RPC had no result.
    pub(crate) const RPC_STATUS: &str = "rpc.status_code";
    /// Resource attribute: the program name.
    pub const SERVICE_NAME: &str = "service.name";
    /// Resource attribute: the program version.
    pub const SERVICE_VERSION: &str = "service.version";
    /// Of the resource and of each exported span: the node ID.
    pub const SERVICE_INSTANCE: &str = "service.instance.id";
    /// Of the resource and of each exported span: the node's region.
    pub const REGION: &str = "tidings.region";
    /// The first four bytes of the info hash, as 8 hexadecimal digits.
    pub const INFO_HASH: &str = "tidings.info_hash.prefix";
    /// `none`, `started`, `completed`, `stopped` or `paused`.
    pub(crate) const EVENT: &str = "tidings.event";
    /// Number of peers requested.
    pub const NUM_WANT: &str = "tidings.num_want";
    /// Number of peers returned.
    pub const PEERS: &str = "tidings.peers_returned";
    /// The peers that the reply lacks, by reason, such as `itself:1,share:188`. Absent if there are none.
    pub const WITHHELD: &str = "tidings.peers_withheld";
    /// Number of live peers in the announce's address family.
    pub const SWARM_PEERS: &str = "tidings.swarm.peers";
    /// Present if the swarm's counts were extrapolated from a sample.
    pub const SWARM_SAMPLED: &str = "tidings.swarm.sampled";
    /// Number of peers of the host that has the most.
    pub const LARGEST_HOST_PEERS: &str = "tidings.swarm.largest_host.peers";
    /// The pseudonym of that host, if it stands out.
    pub(crate) const LARGEST_HOST: &str = "tidings.swarm.largest_host.address";
    /// Number of peers of the prefix that has the most.
    pub const LARGEST_PREFIX_PEERS: &str = "tidings.swarm.largest_prefix.peers";
    /// The interval in the reply, in seconds.
    pub const INTERVAL: &str = "tidings.interval";
    /// Why the interval has its value: `normal`, `emergency`, `retry` or `no_seeder`.
    pub const INTERVAL_REASON: &str = "tidings.interval.reason";
    /// The number of the partition.
    pub const PARTITION: &str = "tidings.partition";
    /// ID of the partition's primary, as seen by the node that has received the announce.
    pub const PRIMARY: &str = "tidings.owner";
    /// ID of the node that placement makes the primary, if another has taken over from it.
    pub const FAILOVER_FROM: &str = "tidings.failover.from";
    /// Why it has: that node is `down`, or `not_serving` the partition, as when it starts or stops.
    pub const FAILOVER_REASON: &str = "tidings.failover.reason";
    /// Why the reply did not come from the primary: it was `unreachable`, `suspected` or `behind`, its reply was
    /// `overdue`, it `declined` the request, or the request `failed`.
    pub const BYPASS: &str = "tidings.bypass";
    /// Source of the reply: `local`, `remote` or `cache`.
    pub const SOURCE: &str = "tidings.source";
    /// On the attempts of a hedged announce: `won` for the one whose reply the client got, otherwise `lost`.
    pub const HEDGE: &str = "tidings.hedge";
    /// Whether the reply came from the stale cache.
    pub(crate) const STALE: &str = "tidings.stale";
    /// The outcome of a request, as in `tidings_requests_total`.
    pub const OUTCOME: &str = "tidings.outcome";
    /// Why a served announce may have been of no use, as in `tidings_announce_warnings_total`.
    pub const WARNING: &str = "tidings.warning";
    /// The message for a client that is refused. It never quotes the request.
    pub const REFUSAL: &str = "tidings.refusal";
    /// The software of a refused client, if its peer ID is that of a well-known program.
    pub const SOFTWARE: &str = "tidings.client.software";
    /// ID of the watch that asked for the trace.
    pub const WATCH: &str = "tidings.watch";
    /// The verdict on a request, however it was sampled. It is the first that applies of `failed`, `refused`, `slow`,
    /// `warning`, `watched`, `probe` and `sampled`.
    pub(crate) const SAMPLING_REASON: &str = "tidings.sampling.reason";
    /// Number of records in a batch.
    pub const RECORDS: &str = "tidings.records";
    /// Whether a batch is sent to another region.
    pub const CROSS_REGION: &str = "tidings.cross_region";
    /// Size of a pull, or of a part of a backup.
    pub const BYTES: &str = "tidings.bytes";
    /// Number of accounts in a checkpoint, or in a part of a backup.
    pub const ACCOUNTS: &str = "tidings.accounts";
    /// Number of announces that a checkpoint has settled.
    pub const ANNOUNCES: &str = "tidings.announces";
    /// Number of live nodes.
    pub const MEMBERS: &str = "tidings.members";
    /// ID of the node whose membership has changed.
    pub const CHANGED: &str = "tidings.changed";
    /// What has happened to that node: `joined`, `down`, `stopped`, `recovered`, `restarted`, `leaving` or `left`.
    pub const CHANGE: &str = "tidings.change";
    /// A hash of the new placement.
    pub const FINGERPRINT: &str = "tidings.fingerprint";
    /// ID of the failed node, in a failover.
    pub const NODE: &str = "tidings.node";
    /// Number of partitions that were taken over from that node.
    pub const PARTITIONS: &str = "tidings.partitions";
}

/// The value of the attribute `rpc.system.name`.
pub const RPC_SYSTEM_VALUE: &str = "tidings";
