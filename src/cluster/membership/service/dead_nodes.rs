//! Remembers dead nodes for longer than chitchat does, with one entry for each however often it has restarted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::membership::member::NodeId;
use crate::membership::view::ObservedNode;

/// Time for which a dead node is listed and contacted.
const RETENTION: Duration = Duration::from_mins(15);

pub(super) struct DeadNodes {
    me: NodeId,
    nodes: BTreeMap<Arc<str>, DeadNode>,
}

struct DeadNode {
    /// Its newest generation.
    observation: ObservedNode,
    since: Duration,
}

impl DeadNodes {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, nodes: BTreeMap::new() }
    }

    /// Records the dead nodes in `observed`, and adds those that chitchat has dropped. `now` must be monotonic.
    pub(super) fn update(&mut self, observed: &mut Vec<ObservedNode>, now: Duration) {
        self.record(observed, now);
        for DeadNode { observation, .. } in self.nodes.values() {
            match observed.iter_mut().find(|other| other.start == observation.start) {
                // The heartbeats of a returning node arrive before its state.
                Some(returning) if returning.advertised.is_err() => returning.clone_from(observation),
                Some(_) => {}
                None => observed.push(observation.clone()),
            }
        }
    }

    /// Returns the gossip address of the dead node whose turn it is.
    pub(super) fn address(&self, turn: usize) -> Option<SocketAddr> {
        let node = self.nodes.values().nth(turn.checked_rem(self.nodes.len())?)?;
        Some(node.observation.start.gossip)
    }

    fn record(&mut self, observed: &[ObservedNode], now: Duration) {
        let others = observed.iter().filter(|node| node.advertised.is_ok() && *node.start.id != *self.me.as_str());
        for dead in others.clone().filter(|node| !node.alive) {
            match self.nodes.get_mut(&dead.start.id) {
                Some(known) if known.observation.start == dead.start => known.observation.clone_from(dead),
                Some(known) if known.observation.start.generation >= dead.start.generation => {}
                _ => _ = self.nodes.insert(dead.start.id.clone(), DeadNode { observation: dead.clone(), since: now }),
            }
        }
        for live in others.filter(|node| node.alive) {
            self.nodes.remove(&live.start.id);
        }
        self.nodes.retain(|_, node| now.saturating_sub(node.since) < RETENTION);
    }
}
