//! Merges the reports of all nodes, so that both sides of a network partition stay visible.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tidings_api::{ApiClient, MemberState, NodesReport};

/// Time that a node gets beyond its own timeout for the others. Short, so that a hung node does not hold up the view.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// A snapshot of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct View {
    pub nodes: Vec<NodeView>,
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
    pub announces_per_second: Option<f64>,
    pub peers: Option<u64>,
    pub held: Option<u64>,
}

impl NodeView {
    pub(super) fn is_up(&self) -> bool {
        self.state == MemberState::Up.as_str()
    }

    /// Formats the state, with the vote count if the observers disagree.
    pub(super) fn state_text(&self) -> String {
        let [agree, observers] = self.seen_by;
        if agree == observers { self.state.clone() } else { format!("{} {agree}/{observers}", self.state) }
    }
}

/// The nodes to query.
pub(super) struct Source(pub(super) Vec<ApiClient>);

impl Source {
    /// Queries all nodes concurrently, and adapts the timeout of the next query to the distance between them.
    pub(super) async fn view(&mut self) -> View {
        let reports: Vec<_> = join_all(self.0.iter().map(ApiClient::nodes)).await.into_iter().flatten().collect();
        if let Some(millis) = reports.iter().map(|report| report.timeout_millis).max() {
            for client in &mut self.0 {
                *client = client.clone().with_timeout(Duration::from_millis(millis) + REFRESH_TIMEOUT);
            }
        }
        merge(&reports)
    }
}

fn merge(reports: &[NodesReport]) -> View {
    let mut nodes: BTreeMap<&str, NodeView> = BTreeMap::new();
    let mut votes: BTreeMap<&str, [usize; MemberState::ALL.len()]> = BTreeMap::new();
    for report in reports {
        for row in &report.nodes {
            let node = nodes.entry(&row.id).or_default();
            node.id.clone_from(&row.id);
            node.region.clone_from(&row.region);
            let is_own = row.id == report.node;
            if !is_own {
                votes.entry(&row.id).or_default()[row.state as usize] += 1;
            }
            // A node's own report is the freshest.
            if let Some(summary) = row.report.as_ref().filter(|_| is_own || node.peers.is_none()) {
                node.announces_per_second = Some(summary.load.announces_per_second);
                node.peers = Some(summary.all_peers());
                node.held = Some(summary.held);
            }
        }
    }
    for (id, node) in &mut nodes {
        let votes = votes.remove(id).unwrap_or_default();
        let observers = votes.iter().sum();
        // A tie goes to the last state, which is the worst. A node without observers is up.
        let majority = MemberState::ALL.into_iter().filter(|_| observers > 0).max_by_key(|it| votes[*it as usize]);
        let state = majority.unwrap_or(MemberState::Up);
        node.state = state.as_str().to_owned();
        node.seen_by = [votes[state as usize], observers];
    }
    View { nodes: nodes.into_values().collect() }
}
