//! The cluster as `tidings top` shows it, and how its rows are ordered.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use tidings_node::partition::MemberState;

/// The cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct View {
    pub nodes: Vec<NodeView>,
    /// Partitions on their way.
    pub movements: Vec<Movement>,
    /// Addresses that were asked and did not answer.
    pub unanswered: Vec<Unanswered>,
}

/// An operations address without an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unanswered {
    pub ops: String,
    pub reason: String,
}

/// One node. What only the node itself knows is `None` if neither a node that was asked nor this command reaches it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeView {
    pub id: String,
    pub region: String,
    /// As most of the other nodes see it.
    pub state: String,
    /// How many of the other nodes that answered see it in this state, and how many answered.
    pub seen_by: [usize; 2],
    /// Its operations address, if that was asked and has answered.
    pub ops: Option<String>,
    pub version: Option<String>,
    pub uptime_seconds: Option<u64>,
    pub announces_per_second: Option<f64>,
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    /// Requests that should have been answered and were not.
    pub errors_per_second: Option<f64>,
    pub stale_per_second: Option<f64>,
    pub swarms: Option<u64>,
    pub peers: Option<u64>,
    /// Limits that it has reached, so that it stores no new `swarms` or no new `peers`.
    pub limits_reached: Option<Vec<String>>,
    /// Replies since the node started that were sent before a replica had the peer, because it took too long.
    pub unreplicated_replies: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub owned: Option<u64>,
    pub held: Option<u64>,
    pub placed: Option<u64>,
    pub under_replicated: Option<u64>,
}

/// A partition on its way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Movement {
    pub partition: u16,
    pub from: String,
    pub to: String,
    pub seconds: f64,
}

/// The sums of a region.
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

    /// The state, and how many nodes see it if not all do.
    pub(crate) fn state_text(&self) -> String {
        let [agree, asked] = self.seen_by;
        if agree == asked { self.state.clone() } else { format!("{} {agree}/{asked}", self.state) }
    }
}

impl View {
    /// The regions in the order of their names.
    pub(crate) fn regions(&self) -> Vec<RegionView> {
        let mut regions: BTreeMap<&str, RegionView> = BTreeMap::new();
        for node in &self.nodes {
            let region = regions.entry(&node.region).or_default();
            region.name.clone_from(&node.region);
            region.nodes += 1;
            region.up += usize::from(node.is_up());
            region.announces_per_second += node.announces_per_second.unwrap_or_default();
            region.errors_per_second += node.errors_per_second.unwrap_or_default();
            // Each node counts those of its whole region.
            region.under_replicated = region.under_replicated.max(node.under_replicated.unwrap_or_default());
        }
        regions.into_values().collect()
    }
}

/// What rows are ordered by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Order {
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

    /// The order that a key selects.
    pub(super) fn of_key(key: char) -> Option<Self> {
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

    /// The nodes whose name, region or state contains `filter`, ordered: those that need attention first.
    pub(super) fn rows<'a>(self, view: &'a View, filter: &str) -> Vec<&'a NodeView> {
        let matches = |node: &&NodeView| [&node.id, &node.region, &node.state].iter().any(|text| text.contains(filter));
        let mut rows: Vec<&NodeView> = view.nodes.iter().filter(matches).collect();
        rows.sort_by(|a, b| (&a.region, &a.id).cmp(&(&b.region, &b.id)));
        // Stable, so that equal rows keep the order of their names. The greatest first; what is not known last.
        let number = |node: &NodeView| match self {
            Self::Node => 0.0,
            Self::State => f64::from(u8::from(!node.is_up())),
            Self::Announces => node.announces_per_second.unwrap_or(-1.0),
            Self::P99 => node.p99_ms.unwrap_or(-1.0),
            Self::Errors => node.errors_per_second.unwrap_or(-1.0),
            Self::Peers => node.peers.map_or(-1.0, |peers| peers as f64),
            Self::Held => node.held.map_or(-1.0, |held| held as f64),
        };
        rows.sort_by(|a, b| number(b).total_cmp(&number(a)));
        rows
    }
}
