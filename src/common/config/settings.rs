//! Every setting, its meaning and its default. `tidings config` prints the doc comments below, so they are written for
//! operators: the first paragraph says what the key does, with unit and range; an optional key ends with an `Example:`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use documented::{Documented, DocumentedFields};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::access::{AccessList, Clients};
use super::cluster::Cluster;
use super::emergency::Emergency;
use super::off;
use super::slo::Slo;
use super::telemetry::Telemetry;

/// All settings of a node. The defaults make a working tracker.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// `[node]`
    pub node: Node,
    /// `[announce]`
    pub announce: Announce,
    /// `[tls]`
    pub tls: Tls,
    /// `[ops]`
    pub ops: Ops,
    /// `[limits]`
    pub limits: Limits,
    /// `[clients]`
    pub clients: Clients,
    /// `[access_list]`
    pub access_list: AccessList,
    /// `[emergency]`
    pub emergency: Emergency,
    /// `[cluster]`
    pub cluster: Cluster,
    /// `[telemetry]`
    pub telemetry: Telemetry,
    /// `[slo]`
    pub slo: Slo,
}

impl Settings {
    /// The file with the token for requests to `ops.listen` that change something, see [`Ops::token_file`].
    pub fn ops_token_file(&self) -> Option<PathBuf> {
        let in_dir = |dir: &PathBuf| dir.join("ops-token");
        self.ops
            .token_file
            .clone()
            .or_else(|| self.node.data_dir.as_ref().map(in_dir))
            .or_else(|| self.cluster.keys.as_ref().map(in_dir))
    }
}

/// The identity of this node and where it stores its data.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// The name of this node, unique in its cluster: letters, digits, `.`, `_` and `-`, at most 64 of them.
    pub id: String,
    /// The region (data centre, zone) of this node, written like the id. Every region has its own replicas.
    pub region: String,
    /// The directory for snapshots. When set, peers and completed counts survive a restart; otherwise they are in memory
    /// only.
    ///
    /// Example: `"/var/lib/tidings"`
    #[serde(with = "off")]
    pub data_dir: Option<PathBuf>,
    /// The time between two snapshots, in seconds, 1 to 3600. A crash loses the announces of at most one and a half times
    /// this time.
    pub snapshot_interval: u32,
    /// The file with the key that encrypts the snapshots, 64 hexadecimal digits. Keep it on a different disk from data_dir.
    /// Without it, a node cannot read these snapshots, and gets its peers from other nodes, or as they announce.
    ///
    /// Example: `"/etc/tidings/snapshot.key"`
    #[serde(with = "off")]
    pub snapshot_key: Option<PathBuf>,
    /// The longest time that a starting node waits for what is missing, in seconds, 0 to 3600: a name that cannot be
    /// resolved yet, an address that this host does not have yet, a port or a data directory that another process still
    /// uses, room on the disk, a clock that is not set yet. After that, the process ends with exit code 1.
    pub start_timeout: u32,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            id: "tidings".into(),
            region: "local".into(),
            data_dir: None,
            snapshot_interval: 30,
            snapshot_key: None,
            start_timeout: 10,
        }
    }
}

/// Where clients announce and scrape, and the replies that they get.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Announce {
    /// The addresses for UDP announces and scrapes (BEP 15). An IPv6 address serves IPv6 only; an empty list disables
    /// UDP. On a host without IPv4 or IPv6, the default leaves out that address; addresses set here must exist.
    pub udp: Vec<SocketAddr>,
    /// The addresses for UDP from trusted proxies that put a header of the Simple Proxy Protocol before each datagram,
    /// as Cloudflare Spectrum does. Datagrams from others are dropped.
    ///
    /// Example: `["203.0.113.7:6970"]`
    pub udp_proxied: Vec<SocketAddr>,
    /// The addresses for HTTP announces and scrapes (BEP 3), and for HTTPS if tls.cert is set. An empty list disables
    /// HTTP. On a host without IPv4 or IPv6, the default leaves out that address; addresses set here must exist.
    pub http: Vec<SocketAddr>,
    /// The time between two announces of a client, in seconds, 1 to 28000; clients expect 300 to 10800. Every reply varies
    /// it by up to 10 %, so that clients spread out.
    pub interval: u32,
    /// The shortest time between two announces of a client, in seconds, 1 to 28000, and at most the interval.
    pub min_interval: u32,
    /// The most peers in one reply, even if the client asks for more, 1 to 10000. If UDP is enabled, they must fit into
    /// limits.udp_reply_bytes: 20 bytes plus 6 bytes per peer. (An IPv6 peer takes 18 bytes, so such replies may have
    /// fewer.)
    pub max_peers: u16,
    /// The peers in a reply to a client that does not ask for a number, 1 to 10000, and at most max_peers.
    pub default_peers: u16,
    /// The time after its last announce at which a peer is forgotten, in seconds, 1 to 32000. It must be longer than
    /// the interval plus its variation of 10 % and some delay.
    pub peer_ttl: u16,
    /// The threads that serve announces, 0 to 1024; 0 means one per processor core.
    pub threads: usize,
    /// The networks of trusted reverse proxies. The proxy_header of other senders is ignored.
    ///
    /// Example: `["10.0.0.0/8", "fd00::/8"]`
    pub trusted_proxies: Vec<IpNet>,
    /// The header in which a trusted proxy names its client: "forwarded" (RFC 7239), or one with a list of addresses. The
    /// rightmost address that is not a trusted proxy counts.
    pub proxy_header: String,
    /// Whether trusted proxies begin each HTTP connection with a header of the PROXY protocol, version 1 or 2, which
    /// names the client instead of proxy_header. Their connections without it are closed.
    pub proxy_protocol: bool,
    /// A Unix socket for HTTP from a reverse proxy on this host, which names its clients as trusted proxies do. Members of the
    /// node's group may connect.
    ///
    /// Example: `"/run/tidings/http.sock"`
    #[serde(with = "off")]
    pub http_socket: Option<PathBuf>,
    /// Whether anyone may read statistics of the whole cluster over HTTP, at /stats and /stats.json: how many torrents,
    /// peers and announces there are, and which programs the clients run.
    pub statistics: bool,
    /// Whether an HTTP scrape without an info hash returns every swarm. This is expensive with many swarms.
    pub full_scrape: bool,
    /// The directory to which a full scrape is written every ten minutes, as files that a web server can offer:
    /// scrape-ipv4.zst and scrape-ipv6.zst. Each node's files list the torrents that it holds.
    ///
    /// Example: `"/var/www/scrapes"`
    #[serde(with = "off")]
    pub full_scrape_dir: Option<PathBuf>,
    /// The IPv4 address to give out for peers that announce from this host or its private network.
    ///
    /// Example: `"203.0.113.7"`
    #[serde(with = "off")]
    pub external_ipv4: Option<Ipv4Addr>,
    /// The IPv6 address to give out for peers that announce from this host or its private network.
    ///
    /// Example: `"2001:db8::7"`
    #[serde(with = "off")]
    pub external_ipv6: Option<Ipv6Addr>,
}

impl Default for Announce {
    fn default() -> Self {
        let everywhere =
            || vec![SocketAddr::from((Ipv4Addr::UNSPECIFIED, 6969)), SocketAddr::from((Ipv6Addr::UNSPECIFIED, 6969))];
        Self {
            udp: everywhere(),
            udp_proxied: Vec::new(),
            http: everywhere(),
            interval: 1800,
            min_interval: 900,
            max_peers: 200,
            default_peers: 50,
            peer_ttl: 2700,
            threads: 0,
            trusted_proxies: Vec::new(),
            proxy_header: "x-forwarded-for".into(),
            proxy_protocol: false,
            http_socket: None,
            statistics: false,
            full_scrape: false,
            full_scrape_dir: None,
            external_ipv4: None,
            external_ipv6: None,
        }
    }
}

/// HTTPS. With cert and key, or with shared, every announce.http address serves TLS as well as plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// The file with the certificate chain, in PEM. A changed file is loaded without a restart.
    ///
    /// Example: `"/etc/tidings/cert.pem"`
    #[serde(with = "off")]
    pub cert: Option<PathBuf>,
    /// The file with the certificate's private key, in PEM. If all users of the host can read it, a warning is logged.
    ///
    /// Example: `"/etc/tidings/key.pem"`
    #[serde(with = "off")]
    pub key: Option<PathBuf>,
    /// Whether to serve the certificate that all nodes share, instead of files: `tidings edge certificate` gets it from a
    /// certificate authority. Until there is one, HTTPS connections fail.
    pub shared: bool,
}

/// Operations: health, metrics and the JSON API. Keep this address private.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Ops {
    /// The address for /healthz, /readyz, /metrics and /api/v1, or "off". The default becomes [::1]:7070 on a host without
    /// 127.0.0.1.
    #[serde(with = "off")]
    pub listen: Option<SocketAddr>,
    /// Names that a request to this address may have in its Host header. IP addresses, names without a dot, names under
    /// .local, .internal and .svc, node.id and cluster.advertise are always allowed.
    ///
    /// Example: `["tracker-ops.example.org"]`
    pub hosts: Vec<String>,
    /// Networks whose clients may read everything here without the token, such as that of Prometheus. Clients with a
    /// loopback address or with the address itself always may. /healthz and /readyz are open to all.
    ///
    /// Example: `["10.0.0.0/8"]`
    pub trusted_readers: Vec<IpNet>,
    /// The file with the token that requests need if they come from other hosts or change something. It is created at
    /// the first start. The default is ops-token in node.data_dir or, without one, in cluster.keys.
    ///
    /// Example: `"/etc/tidings/ops-token"`
    #[serde(with = "off")]
    pub token_file: Option<PathBuf>,
}

impl Default for Ops {
    fn default() -> Self {
        Self {
            listen: Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 7070))),
            hosts: Vec::new(),
            trusted_readers: Vec::new(),
            token_file: None,
        }
    }
}

/// Limits on what one node stores and does at a time.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// The largest UDP reply, in bytes, 256 to 65507. Replies of up to 1232 bytes are not fragmented on any IPv6 network, nor
    /// on IPv4 networks that take packets of 1260 bytes, as all but a few tunnels do.
    pub udp_reply_bytes: usize,
    /// The most info hashes in one HTTP scrape, 1 to 10000. A UDP scrape is limited by the size of its reply.
    pub scrape_hashes: usize,
    /// The requests that may wait for one owner of partitions, 16 to 1048576. More are dropped (UDP) or refused (HTTP).
    pub in_flight: usize,
    /// The most swarms on this node, 0 to 1000000000; 0 means as many as fit into its memory, at most 20000000.
    pub swarms: usize,
    /// The most peers on this node, 0 to 1000000000; 0 means as many as fit into its memory, at most 50000000.
    pub peers: usize,
    /// The most peers in one swarm, 1 to 16000000.
    pub peers_per_swarm: u32,
    /// The most peers of one IPv4 address or IPv6 /64 network on this node, 0 to 1000000000; 0 means a fiftieth of
    /// limits.peers, but at least 1000. Many clients may share an address, and a client announces every torrent.
    pub peers_per_host: usize,
    /// The most peers of one IPv4 address or IPv6 /64 network in one swarm, 128 to 16000000. In swarms with more than
    /// 32 peers the count is inexact, and may include some 64 peers of other hosts.
    pub swarm_peers_per_host: u32,
    /// The changes that are queued for another node while it is unreachable, in bytes, 65536 to 4294967296. When the queue
    /// is full, changes are dropped, and that node compares whole partitions when it is back.
    pub hint_bytes: usize,
    /// The swarms of other nodes whose last answers are cached, in case none of these nodes answers, 0 to 100000000.
    pub stale_swarms: usize,
    /// The most open HTTP connections, 1 to 1048576.
    pub http_connections: usize,
    /// The most open HTTP connections of one IPv4 address or one IPv6 network (/64), 1 to 1048576; trusted proxies have no
    /// limit. A new connection above a limit closes the one that was idle the longest.
    pub http_connections_per_address: usize,
    /// The time after which an idle HTTP connection is closed, in seconds, 1 to 3600.
    pub http_idle: u32,
    /// The largest head of an HTTP request, in bytes, 1024 to 1048576.
    pub http_request_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            udp_reply_bytes: 1232,
            scrape_hashes: 74,
            in_flight: 16_384,
            swarms: 0,
            peers: 0,
            peers_per_swarm: 1_000_000,
            peers_per_host: 0,
            swarm_peers_per_host: 256,
            hint_bytes: 64 << 20,
            stale_swarms: 65_536,
            http_connections: 16_384,
            http_connections_per_address: 1024,
            http_idle: 60,
            http_request_bytes: 16_384,
        }
    }
}
