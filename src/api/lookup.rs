//! Lookups, which explain why a torrent, client or user gets no peers, and watches, which trace their announces.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Answer, Condition, ListedTrace, MergedChange, SwarmPeers};

/// Response of `GET /api/v1/lookup`, which one node collects from all others.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct LookupReport {
    /// How the subject was understood. Of two subjects, this is the client or user.
    pub kind: SubjectKind,
    /// The info hash, the address, or the user's name.
    pub subject: String,
    /// The info hash, if a torrent was given together with a client or user.
    pub torrent: Option<String>,
    /// Today's pseudonym of a client or user in traces; null for a torrent.
    pub pseudonym: Option<String>,
    /// Today's pseudonym of a client among the busiest clients; null for other subjects.
    pub busiest_pseudonym: Option<String>,
    /// The lists and rules that apply to the subjects now. Empty if nothing restricts them.
    pub verdicts: Vec<Verdict>,
    /// What an announce of the torrent would get in each region: that of the client or user, or else that of a new
    /// leecher of each address family. Empty without a torrent.
    pub answers: Vec<Answer>,
    /// The swarms of a client or user, without WebTorrent; null for a torrent.
    pub swarms: Option<ClientSwarms>,
    /// The partition of a torrent; null without a torrent.
    pub partition: Option<u16>,
    /// The nodes that hold a torrent, by region, each owner first. Empty without a torrent.
    pub holders: Vec<Holder>,
    /// What else may keep clients from getting peers, such as nodes that disagree.
    pub notes: Vec<String>,
    /// Refusals, failures and warnings of the last hour, most recent first.
    pub recent: Vec<RecentOutcome>,
    /// Up to ten traces of the subject's requests, newest first.
    pub traces: Vec<ListedTrace>,
    /// The health conditions of the cluster.
    pub conditions: Vec<Condition>,
    /// Changes of the last hour to what the nodes run, newest first.
    pub changes: Vec<MergedChange>,
    /// Ids of the nodes that did not respond.
    pub missing: Vec<String>,
}

impl LookupReport {
    /// Describes the pseudonyms of a client or user in a sentence.
    pub fn describe_pseudonyms(&self) -> Option<String> {
        let in_traces = self.pseudonym.as_ref()?;
        Some(match &self.busiest_pseudonym {
            Some(busiest) => format!("Today it is {in_traces} in traces, and {busiest} among the busiest clients."),
            None => format!("Today it is {in_traces} in traces."),
        })
    }
}

/// The swarms in which any node has a peer of one client or user.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ClientSwarms {
    /// Up to 200, the most recently announced first.
    pub found: Vec<ClientSwarm>,
    /// Whether there may be more. The report's notes say why.
    pub is_truncated: bool,
}

/// The peers that a client or user has in one swarm, with one address and role.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ClientSwarm {
    /// Info hash as 40 hex digits.
    pub info_hash: String,
    /// `leecher`, `partial seed`, `seeder` or `stopped`.
    pub role: String,
    /// The stored address. In the lookup of a user, its pseudonym.
    pub address: String,
    /// The port of the latest announce.
    pub port: u16,
    /// The number of peers, which differ in their ports.
    pub peers: usize,
    /// Time since the latest announce.
    pub age_seconds: u16,
    /// All seeders of the swarm, in both address families.
    pub seeders: u32,
    /// All leechers of the swarm, in both address families.
    pub leechers: u32,
    /// Why other peers may be unable to use the address or port, as a clause.
    pub remark: Option<String>,
    /// Ids of the nodes that store the peers.
    pub nodes: Vec<String>,
}

impl ClientSwarm {
    /// Describes the stored address and ports.
    pub fn stored_as(&self) -> String {
        match self.peers {
            0 | 1 => format!("{} port {}", self.address, self.port),
            peers => format!("{} port {} and {} more", self.address, self.port, peers - 1),
        }
    }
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
