//! The other nodes, and what this one does for them.

use std::net::SocketAddr;
use std::path::PathBuf;

use documented::{Documented, DocumentedFields};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::off;

/// The cluster. Without cluster.gossip the node works alone.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// The name of the cluster, written like a node's id. Nodes with another name are rejected.
    pub name: String,
    /// The UDP address for membership gossip.
    ///
    /// Example: `"10.0.0.1:7071"`
    #[serde(with = "off")]
    pub gossip: Option<SocketAddr>,
    /// The TCP address for requests and changes from other nodes.
    ///
    /// Example: `"10.0.0.1:7072"`
    #[serde(with = "off")]
    pub link: Option<SocketAddr>,
    /// The name or IP address at which the other nodes reach this one, at the ports of cluster.gossip and cluster.link.
    /// Needed only if those listen on every address (0.0.0.0 or [::]). A name is resolved once, at startup.
    ///
    /// Example: `"tidings-1.example.org"`
    #[serde(with = "off")]
    pub advertise: Option<String>,
    /// The gossip addresses of some other nodes, as "host:port". A starting node discovers the rest through them.
    ///
    /// Example: `["tidings-1.example.org:7071"]`
    pub seeds: Vec<String>,
    /// The directory with this node's certificate and the cluster's keys, as created by `tidings keys init`.
    ///
    /// Example: `"/etc/tidings/keys"`
    #[serde(with = "off")]
    pub keys: Option<PathBuf>,
    /// Whether nodes may connect without keys on addresses other than loopback. Every host that reaches these addresses
    /// can then read and change everything.
    pub insecure: bool,
    /// The file with the secret that all nodes of the cluster share. The default is the one in cluster.keys. If all users of
    /// the host can read it, a warning is logged.
    ///
    /// Example: `"/etc/tidings/secret"`
    #[serde(with = "off")]
    pub secret_file: Option<PathBuf>,
    /// The partitions that all swarms are divided into: a power of two, 1 to 32768, the same on every node.
    pub partitions: u16,
    /// The number of nodes in every region that hold each partition, 1 to 16, the same on every node.
    pub replicas_per_region: u8,
    /// This node's share of the partitions relative to the other nodes of its region, 0 to 100. With 0 it is an edge node: it
    /// holds none, serves clients from the nodes that do, and repeats their last answers while it cannot reach any of them.
    pub weight: u16,
    /// What the other regions learn about the peers that announce in this region: "full" for everything, "counts" for
    /// only the numbers in their scrapes, "none" for nothing. The same on every node of the region.
    pub replicate: Replicate,
    /// When an announce is acknowledged: "owner" as soon as its owner has stored it, "replica" when a replica has too.
    pub ack: Ack,
    /// The time that a node may take to answer another one, in milliseconds, 10 to 10000. After that, the next node is tried.
    pub deadline: u32,
    /// The time that a node may be down before its partitions are assigned to other nodes, in seconds, 1 to 300.
    pub stable_after: u32,
    /// The longest time that a stopping node waits until others hold its partitions, in seconds, 0 to 3600.
    pub leave_timeout: u32,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            name: "tidings".into(),
            gossip: None,
            link: None,
            advertise: None,
            seeds: Vec::new(),
            keys: None,
            insecure: false,
            secret_file: None,
            partitions: 256,
            replicas_per_region: 2,
            weight: 1,
            replicate: Replicate::default(),
            ack: Ack::default(),
            deadline: 250,
            stable_after: 60,
            leave_timeout: 30,
        }
    }
}

/// What other regions learn about the peers of a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Replicate {
    /// Every region has all peers.
    #[default]
    Full,
    /// Others learn how many there are.
    Counts,
    /// Others learn nothing.
    None,
}

impl Replicate {
    pub const ALL: [Self; 3] = [Self::Full, Self::Counts, Self::None];

    /// As in the settings.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Counts => "counts",
            Self::None => "none",
        }
    }
}

/// When an announce is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Ack {
    /// As soon as the partition's owner has stored it.
    #[default]
    Owner,
    /// When a replica has stored it too.
    Replica,
}
