//! Queries one or more nodes and merges their cluster reports.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tidings_api::{ApiClient, Condition, Handoff, MemberState, NodeSummary, NodesReport};

use super::view::{NodeView, UnreachableNode, View};
use crate::target::is_usage_error;

/// Time that a node gets beyond its own timeout for the others. Short, so that a hung node does not hold up the view.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes to query.
pub struct Source {
    /// Clients by admin address.
    nodes: Vec<(String, ApiClient)>,
    /// Derived from the previous reports. Without any, the clients' own timeout applies.
    timeout: Option<Duration>,
}

impl Source {
    pub fn new(nodes: impl IntoIterator<Item = (String, ApiClient)>) -> Self {
        Self { nodes: nodes.into_iter().collect(), timeout: None }
    }

    pub(crate) fn add(&mut self, admin: String, client: ApiClient) {
        self.nodes.push((admin, client));
    }

    /// Queries all nodes concurrently.
    pub async fn view(&mut self) -> View {
        let with_timeout = |client: ApiClient| match self.timeout {
            Some(timeout) => client.with_timeout(timeout),
            None => client,
        };
        let clients: Vec<_> = self.nodes.iter().map(|(_, client)| with_timeout(client.clone())).collect();
        let responses = join_all(clients.iter().map(ApiClient::nodes)).await;
        let mut reports = Vec::new();
        let mut unreachable = Vec::new();
        for ((admin, _), response) in self.nodes.iter().zip(responses) {
            match response {
                Ok(report) => reports.push((admin.as_str(), report)),
                Err(error) => unreachable.push(UnreachableNode {
                    admin: admin.clone(),
                    reason: error.to_string(),
                    is_usage_error: is_usage_error(&error),
                }),
            }
        }
        let longest = reports.iter().map(|(_, report)| report.timeout_millis).max();
        self.timeout = longest.map(|millis| Duration::from_millis(millis) + REFRESH_TIMEOUT);
        view(&reports, unreachable)
    }
}

fn view(reports: &[(&str, NodesReport)], unreachable: Vec<UnreachableNode>) -> View {
    let mut nodes: BTreeMap<&str, NodeView> = BTreeMap::new();
    let mut summaries: BTreeMap<&str, &NodeSummary> = BTreeMap::new();
    let mut seen: BTreeMap<&str, [usize; MemberState::ALL.len()]> = BTreeMap::new();
    for (admin, report) in reports {
        for row in &report.nodes {
            let node = nodes.entry(&row.id).or_default();
            (node.id, node.region) = (row.id.clone(), row.region.clone());
            let is_own = row.id == report.node;
            if is_own {
                node.admin = Some((*admin).to_owned());
            } else {
                seen.entry(&row.id).or_default()[row.state as usize] += 1;
            }
            // Prefer a node's own report, which is the freshest.
            if let Some(summary) = row.report.as_ref().filter(|_| is_own || !summaries.contains_key(&*row.id)) {
                summaries.insert(&row.id, summary);
            }
        }
    }
    let conditions = Condition::deduplicate(reports.iter().flat_map(|(_, report)| report.conditions.clone()).collect());
    let mut handoffs = Vec::new();
    for (id, node) in &mut nodes {
        let states = seen.remove(id).unwrap_or_default();
        let observers = states.iter().sum();
        // A tie goes to the last state, which is the worst. A node without observers is up.
        let majority =
            MemberState::ALL.into_iter().filter(|_| observers > 0).max_by_key(|state| states[*state as usize]);
        let state = majority.unwrap_or(MemberState::Up);
        (node.state, node.seen_by) = (state.as_str().to_owned(), [states[state as usize], observers]);
        node.demoted = conditions.iter().any(|condition| condition.is_demotion_of(id));
        let Some(summary) = summaries.get(id) else { continue };
        apply_summary(node, summary);
        handoffs.extend(summary.transfers.iter().map(|transfer| Handoff {
            partition: transfer.partition,
            from: transfer.from.clone(),
            to: (*id).to_owned(),
            elapsed_seconds: transfer.elapsed_seconds,
        }));
    }
    View { nodes: nodes.into_values().collect(), handoffs, unreachable, conditions }
}

fn apply_summary(node: &mut NodeView, summary: &NodeSummary) {
    let load = &summary.load;
    node.version = Some(summary.version.clone());
    node.uptime_seconds = Some(summary.uptime_seconds);
    node.announces_per_second = Some(load.announces_per_second);
    node.errors_per_second = Some(load.errors_per_second);
    node.stale_per_second = Some(load.stale_per_second);
    (node.p50_millis, node.p99_millis) = (load.p50_millis, load.p99_millis);
    node.swarms = Some(summary.all_swarms());
    node.peers = Some(summary.all_peers());
    node.unreplicated_replies = Some(summary.unreplicated_replies);
    node.memory_bytes = summary.memory_bytes;
    (node.owned, node.held) = (Some(summary.owned), Some(summary.held));
    node.assigned = Some(summary.assigned);
    node.under_replicated = Some(summary.under_replicated);
}
