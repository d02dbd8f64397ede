//! Lookups, which explain why a torrent, client or user gets no peers, and watches, which trace their announces.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Condition, ListedTrace, SwarmPeers};

/// Response of `GET /api/v1/lookup`, which one node collects from all others.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct LookupReport {
    /// How the subject was understood.
    pub kind: SubjectKind,
    /// The info hash, the address, or the user's name.
    pub subject: String,
    /// The lists and rules that apply to the subject now. Empty if nothing restricts it.
    pub verdicts: Vec<Verdict>,
    /// The partition of a torrent; null for other subjects.
    pub partition: Option<u16>,
    /// The nodes that hold a torrent, by region, each owner first. Empty for other subjects.
    pub holders: Vec<Holder>,
    /// What else may keep clients from getting peers, such as a swarm without seeders.
    pub notes: Vec<String>,
    /// Refusals, failures and warnings of the last hour, most recent first.
    pub recent: Vec<RecentOutcome>,
    /// Up to ten traces of the subject's requests, newest first.
    pub traces: Vec<ListedTrace>,
    /// The health conditions of the cluster.
    pub conditions: Vec<Condition>,
    /// Ids of the nodes that did not respond.
    pub missing: Vec<String>,
}

/// What a lookup or a watch is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SubjectKind {
    /// A torrent, given as an info hash of 40 hex digits or as a magnet link.
    Torrent,
    /// A client, given as an IP address. An IPv6 address stands for its /64.
    Client,
    /// A user of a private tracker, given by name or ID.
    User,
}

impl SubjectKind {
    /// Returns the name used in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Torrent => "torrent",
            Self::Client => "client",
            Self::User => "user",
        }
    }
}

/// A list or rule that restricts the subject of a lookup.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Verdict {
    /// The `reason` with which such requests are counted.
    pub reason: String,
    /// The list or rule, as a clause.
    pub explanation: String,
    /// Ids of the nodes that apply it. Files and settings can differ between nodes.
    pub nodes: Vec<String>,
}

/// A node that holds a torrent's partition.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Holder {
    /// The node's `node.id`.
    pub node: String,
    /// The node's `node.region`.
    pub region: String,
    /// Whether it owns the partition in its region. Otherwise it is a replica.
    pub is_owner: bool,
    /// The node's IPv4 peers of the torrent; null if it did not respond.
    pub ipv4: Option<SwarmPeers>,
    /// The node's IPv6 peers of the torrent; null if it did not respond.
    pub ipv6: Option<SwarmPeers>,
}

/// Requests of one subject that ended alike on one node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct RecentOutcome {
    /// Id of the node.
    pub node: String,
    /// `refused`, `invalid` or `failed`, or `warning` for announces that were served.
    pub outcome: String,
    /// The `reason` with which the requests were counted.
    pub reason: String,
    /// What the reason means, as a clause.
    pub explanation: String,
    /// A lower bound on the number of requests.
    pub count: u32,
    /// Time since the last of them.
    pub age_seconds: u64,
}

/// Body of `POST /api/v1/watches`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchRequest {
    /// An info hash, a magnet link, an IP address, or a user's name or ID.
    pub subject: String,
    /// Time after which the watch expires, from 1 to 600.
    #[schema(minimum = 1, maximum = 600)]
    #[serde(deserialize_with = "crate::duration::whole_seconds")]
    pub duration_seconds: u32,
    /// The id of a watch to renew, as 16 hex digits; null to start a new one.
    #[serde(default)]
    #[schema(pattern = "^[0-9a-f]{16}$")]
    pub id: Option<String>,
}

/// Response of `POST /api/v1/watches`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct WatchReport {
    /// Id of the watch. `GET /api/v1/traces?watch=ID` lists its traces.
    pub id: String,
    /// Ids of the nodes that now trace the subject's announces, up to ten a second each.
    pub nodes: Vec<String>,
    /// Ids of the nodes that did not respond, retain no traces, or already have eight watches.
    pub missing: Vec<String>,
}
