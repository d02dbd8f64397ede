//! Data model of `tidings top`, which is also its JSON output.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidings_api::{Condition, Handoff, MemberState};

/// A snapshot of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct View {
    pub nodes: Vec<NodeView>,
    pub handoffs: Vec<Handoff>,
    pub unreachable: Vec<UnreachableNode>,
    /// The conditions in the reports of all queried nodes, errors first.
    pub conditions: Vec<Condition>,
}

/// An admin address whose query failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnreachableNode {
    pub admin: String,
    pub reason: String,
    #[serde(skip)]
    pub is_usage_error: bool,
}

/// One node. Self-reported fields are `None` if no queried node could reach it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeView {
    pub id: String,
    pub region: String,
    /// Majority view of the other queried nodes.
    pub state: String,
    /// Number of observers that report `state`, and the total number of observers.
    pub seen_by: [usize; 2],
    /// Whether the node has given up ownership because it is persistently slow.
    #[serde(default)]
    pub demoted: bool,
    /// Admin address, if the node was queried directly and responded.
    pub admin: Option<String>,
    pub version: Option<String>,
    pub uptime_seconds: Option<u64>,
    pub announces_per_second: Option<f64>,
    pub p50_millis: Option<f64>,
    pub p99_millis: Option<f64>,
    /// Valid requests that the node failed to serve.
    pub errors_per_second: Option<f64>,
    pub stale_per_second: Option<f64>,
    pub swarms: Option<u64>,
    pub peers: Option<u64>,
    /// Replies sent without a replica's acknowledgement, since the node started.
    pub unreplicated_replies: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub owned: Option<u64>,
    pub held: Option<u64>,
    pub assigned: Option<u64>,
    pub under_replicated: Option<u64>,
}

/// Totals of a region.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RegionView {
    pub name: String,
    pub nodes: usize,
    pub up: usize,
    pub announces_per_second: f64,
    pub errors_per_second: f64,
    pub under_replicated: u64,
}

impl NodeView {
    pub(crate) fn is_up(&self) -> bool {
        self.state == MemberState::Up.as_str()
    }

    /// Formats the state, with the vote count if the observers disagree.
    pub(crate) fn state_text(&self) -> String {
        if self.demoted && self.is_up() {
            return "demoted".to_owned();
        }
        let [agree, observers] = self.seen_by;
        if agree == observers { self.state.clone() } else { format!("{} {agree}/{observers}", self.state) }
    }
}

impl View {
    /// Returns the totals of each region, sorted by name.
    pub(crate) fn regions(&self) -> Vec<RegionView> {
        let mut regions: BTreeMap<&str, RegionView> = BTreeMap::new();
        for node in &self.nodes {
            let region = regions.entry(&node.region).or_default();
            region.name.clone_from(&node.region);
            region.nodes += 1;
            region.up += usize::from(node.is_up());
            region.announces_per_second += node.announces_per_second.unwrap_or_default();
            region.errors_per_second += node.errors_per_second.unwrap_or_default();
            // Each node reports the count for its whole region.
            region.under_replicated = region.under_replicated.max(node.under_replicated.unwrap_or_default());
        }
        regions.into_values().collect()
    }
}

/// Sort order of the node table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Order {
    /// Region, then name.
    #[default]
    Node,
    State,
    Announces,
    P99,
    Errors,
    Peers,
    Held,
}

impl Order {
    const ALL: [Self; 7] = [Self::Node, Self::State, Self::Announces, Self::P99, Self::Errors, Self::Peers, Self::Held];

    pub(super) fn from_key(key: char) -> Option<Self> {
        Self::ALL.into_iter().find(|order| order.key() == key)
    }

    pub(super) fn key(self) -> char {
        match self {
            Self::Node => 'n',
            Self::State => 's',
            Self::Announces => 'a',
            Self::P99 => 'l',
            Self::Errors => 'e',
            Self::Peers => 'p',
            Self::Held => 'h',
        }
    }

    /// Returns the nodes whose id, region or state contains `filter`, in this order.
    pub(super) fn rows<'a>(self, view: &'a View, filter: &str) -> Vec<&'a NodeView> {
        let matches = |node: &&NodeView| [&node.id, &node.region, &node.state].iter().any(|text| text.contains(filter));
        let mut rows: Vec<&NodeView> = view.nodes.iter().filter(matches).collect();
        rows.sort_by(|a, b| (&a.region, &a.id).cmp(&(&b.region, &b.id)));
        // Descending, with unknown values last. The sort is stable, so ties stay in region and id order.
        let number = |node: &NodeView| match self {
            Self::Node => 0.0,
            Self::State => f64::from(u8::from(!node.is_up())),
            Self::Announces => node.announces_per_second.unwrap_or(-1.0),
            Self::P99 => node.p99_millis.unwrap_or(-1.0),
            Self::Errors => node.errors_per_second.unwrap_or(-1.0),
            Self::Peers => node.peers.map_or(-1.0, |peers| peers as f64),
            Self::Held => node.held.map_or(-1.0, |held| held as f64),
        };
        rows.sort_by(|a, b| number(b).total_cmp(&number(a)));
        rows
    }
}
