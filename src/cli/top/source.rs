//! Where the view comes from: each node that is asked reports on all that it reaches.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::view::{Movement, NodeView, Unanswered, View};
use tidings_node::ops::{ApiClient, NodeSummary, NodesReport};
use tidings_node::partition::MemberState;

/// The nodes that are asked, by their operations addresses.
pub(crate) struct Source(Vec<(String, ApiClient)>);

impl Source {
    /// A source that asks these nodes.
    pub(crate) fn new(nodes: impl IntoIterator<Item = (String, ApiClient)>) -> Self {
        let mut source = Self(Vec::new());
        nodes.into_iter().for_each(|(ops, client)| source.add(ops, client));
        source
    }

    /// Adds a node to ask.
    pub(crate) fn add(&mut self, ops: String, client: ApiClient) {
        self.0.push((ops, client));
    }

    /// Asks all of them at once.
    pub(crate) async fn view(&self) -> View {
        let answers = join_all(self.0.iter().map(|(_, client)| client.nodes())).await;
        let (mut reports, mut unanswered) = (Vec::new(), Vec::new());
        for ((ops, _), answer) in self.0.iter().zip(answers) {
            match answer {
                Ok(report) => reports.push((ops.as_str(), report)),
                Err(error) => unanswered.push(Unanswered { ops: ops.clone(), reason: error.to_string() }),
            }
        }
        view(&reports, unanswered)
    }
}

/// Puts the answers together.
fn view(reports: &[(&str, NodesReport)], unanswered: Vec<Unanswered>) -> View {
    let mut nodes: BTreeMap<&str, NodeView> = BTreeMap::new();
    let mut summaries: BTreeMap<&str, &NodeSummary> = BTreeMap::new();
    let mut seen: BTreeMap<&str, [usize; MemberState::ALL.len()]> = BTreeMap::new();
    for (ops, report) in reports {
        for row in &report.nodes {
            let node = nodes.entry(&row.id).or_default();
            (node.id, node.region) = (row.id.clone(), row.region.clone());
            let is_own = row.id == report.node;
            if is_own {
                node.ops = Some((*ops).to_owned());
            } else {
                seen.entry(&row.id).or_default()[row.state as usize] += 1;
            }
            // What a node reports about itself is the latest.
            if let Some(summary) = row.report.as_ref().filter(|_| is_own || !summaries.contains_key(&*row.id)) {
                summaries.insert(&row.id, summary);
            }
        }
    }
    let mut movements = Vec::new();
    for (id, node) in &mut nodes {
        let states = seen.remove(id).unwrap_or_default();
        let asked = states.iter().sum();
        // On a tie the last state wins, which is the worst. A node that no other sees, because it is alone, is up.
        let most = MemberState::ALL.into_iter().filter(|_| asked > 0).max_by_key(|state| states[*state as usize]);
        let state = most.unwrap_or(MemberState::Up);
        (node.state, node.seen_by) = (state.as_str().to_owned(), [states[state as usize], asked]);
        let Some(summary) = summaries.get(id) else { continue };
        describe(node, summary);
        movements.extend(summary.transfers.iter().map(|transfer| Movement {
            partition: transfer.partition.0,
            from: transfer.from.clone(),
            to: (*id).to_owned(),
            seconds: transfer.seconds,
        }));
    }
    View { nodes: nodes.into_values().collect(), movements, unanswered }
}

fn describe(node: &mut NodeView, summary: &NodeSummary) {
    let load = &summary.load;
    node.version = Some(summary.version.clone());
    node.uptime_seconds = Some(summary.uptime_seconds);
    node.announces_per_second = Some(load.announces_per_second);
    node.errors_per_second = Some(load.errors_per_second);
    node.stale_per_second = Some(load.stale_per_second);
    (node.p50_ms, node.p99_ms) = (load.p50_millis, load.p99_millis);
    (node.swarms, node.peers) = (Some(summary.swarms), Some(summary.peers));
    node.limits_reached = Some(summary.limits_reached.clone());
    node.unreplicated_replies = Some(summary.unreplicated_replies);
    node.memory_bytes = summary.memory_bytes;
    (node.owned, node.held) = (Some(summary.owned), Some(summary.held));
    node.placed = Some(summary.placed);
    node.under_replicated = Some(summary.under_replicated);
}
