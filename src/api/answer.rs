//! What an announce would get, and how that is put into words.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The reply that a client would get now, compared with its swarm.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Answer {
    /// Ids of the owners that would give it.
    pub nodes: Vec<String>,
    /// Who asks, such as `a new IPv4 leecher on the internet`.
    pub client: String,
    /// The `reason` of the verdict that keeps the client from getting any peers.
    pub refusal: Option<String>,
    /// The number of peers in the reply, if the client does not ask for a number.
    pub returned: usize,
    /// The swarm's live peers, in both address families and all regions.
    pub peers: usize,
    /// How many of them are seeders.
    pub seeders: usize,
    /// Whether the client is a leecher, and none of its replies can have a seeder.
    pub lacks_seeder: bool,
    /// The peers that the reply lacks, by reason. Empty with a refusal.
    pub withheld: Vec<WithheldPeers>,
    /// Whether all counts but `returned` were extrapolated from a sample.
    pub is_estimate: bool,
    /// Null if the client gets an error instead of a reply.
    pub interval: Option<AnswerInterval>,
    /// Null if the client's address family has no peers.
    pub concentration: Option<SwarmConcentration>,
}

/// Peers that are missing from a reply for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct WithheldPeers {
    /// As in the span attribute `tidings.peers_withheld`.
    pub reason: String,
    /// What the reason means, as a clause.
    pub explanation: String,
    /// The number of peers.
    pub peers: usize,
    /// How many of them are seeders.
    pub seeders: usize,
}

/// The announce interval of a reply.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct AnswerInterval {
    /// The least value with jitter.
    pub min_seconds: u32,
    /// The greatest value with jitter.
    pub max_seconds: u32,
    /// `normal`, `emergency` or `retry`.
    pub reason: String,
    /// What the reason means, as a clause.
    pub explanation: String,
}

/// How the peers of one address family are spread.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct SwarmConcentration {
    /// The live peers of the family.
    pub peers: usize,
    /// The peers of the host that has the most.
    pub host_peers: usize,
    /// The host's pseudonym in traces, if it stands out: it has ten peers or more, and over a tenth of all. Null if
    /// `cluster.replicate` keeps its peers inside another region.
    pub host_pseudonym: Option<String>,
    /// The address of a host that stands out. Needs the admin token.
    pub host_address: Option<String>,
    /// The peers of the /24 or /48 that has the most.
    pub prefix_peers: usize,
    /// That network, if it stands out with more peers than the host. Needs the admin token.
    pub prefix: Option<String>,
}

impl Answer {
    /// Says in one sentence what the client gets.
    pub fn summary(&self) -> String {
        let Self { client, returned, peers, .. } = self;
        let about = if self.is_estimate { "about " } else { "" };
        let result = match &self.refusal {
            Some(reason) => format!("gets no peers, because of {reason}"),
            None if *peers == 0 => "gets no peers, because the swarm has none".into(),
            None if !self.lacks_seeder => format!("gets {returned} of {about}{peers} peers"),
            None if self.seeders == 0 => format!("gets {returned} of {about}{peers} peers; the swarm has no seeder"),
            None => format!("gets {returned} of {about}{peers} peers, and never a seeder"),
        };
        format!("Answer of {}: {client} {result}.", self.nodes.join(", "))
    }

    /// Returns a sentence for each reason for withholding peers, and for an unusual concentration or interval.
    pub fn details(&self) -> Vec<String> {
        let mut details: Vec<String> = self.withheld.iter().map(|it| it.describe(self.seeders)).collect();
        let concentration = self.concentration.as_ref().filter(|it| it.stands_out());
        details.extend(concentration.map(SwarmConcentration::describe));
        if let Some(AnswerInterval { min_seconds, max_seconds, reason, explanation }) = &self.interval
            && reason != "normal"
        {
            details.push(format!("Interval: {min_seconds} to {max_seconds} s: {explanation}."));
        }
        details
    }
}

impl WithheldPeers {
    fn describe(&self, all_seeders: usize) -> String {
        let including = match self.seeders {
            0 => String::new(),
            1 if all_seeders == 1 => ", including the only seeder".into(),
            seeders => format!(", including {seeders} of {all_seeders} seeders"),
        };
        format!("{} withheld{including}: {}: {}.", self.peers, self.reason, self.explanation)
    }
}

impl SwarmConcentration {
    /// Whether one host or prefix has ten peers or more, and over a tenth of all.
    fn stands_out(&self) -> bool {
        let largest = self.host_peers.max(self.prefix_peers);
        largest >= 10 && largest * 10 > self.peers
    }

    fn describe(&self) -> String {
        let Self { peers, host_peers, prefix_peers, .. } = self;
        let host = match (&self.host_pseudonym, &self.host_address) {
            (Some(pseudonym), Some(address)) => format!("one host, {address} ({pseudonym}), has"),
            (Some(pseudonym), None) => format!("one host, {pseudonym}, has"),
            (None, _) => "the largest host has".into(),
        };
        let prefix = match &self.prefix {
            Some(prefix) => format!(", and the prefix {prefix} has {prefix_peers}"),
            None if prefix_peers > host_peers => format!(", and the largest prefix {prefix_peers}"),
            None => String::new(),
        };
        format!("Concentration: {host} {host_peers} of {peers} peers{prefix}.")
    }
}
