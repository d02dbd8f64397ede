//! Adapter for chitchat: startup, publishing the local state and reading remote states. It remembers dead nodes for
//! longer than chitchat does.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::transport::Transport;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, ProtocolVersion, Version,
};
use tidings_common::clock::Uptime;

use super::{LocalState, MembershipConfig};
use crate::membership::advertised::Advertised;
use crate::membership::member::NodeId;
use crate::membership::view::{GossipId, ObservedNode};

/// A node is dead after this many mean heartbeat intervals of silence. Healthy networks reach 6.5.
pub const PHI_THRESHOLD: u32 = 8;
/// The least silence that counts, in gossip intervals. See [`Heartbeats`].
const MIN_SILENCE: u32 = 4;
/// Longer gaps are excluded from the mean heartbeat interval.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// Every restart leaves a dead generation, which chitchat lists in each digest and keeps contacting. It is therefore
/// dropped soon, and [`DeadNodes`] remembers the nodes that have not returned.
const DEAD_NODE_GRACE: Duration = Duration::from_secs(20);
/// Has no effect, because keys are never deleted.
const DELETED_KEY_GRACE: Duration = DEAD_NODE_GRACE;

pub(super) const FACTS_DIGEST: &str = "facts";
/// Whether the node has access lists, as `true` or `false`.
pub(super) const HAS_LISTS: &str = "lists";

/// Time for which a dead node is listed and contacted, at least.
const RETENTION: Duration = Duration::from_mins(15);

/// A running chitchat instance.
pub(super) struct Gossiper {
    pub(super) handle: ChitchatHandle,
    /// Version of the local state after the last write.
    written: Version,
    /// The local state of that write.
    published: Option<LocalState>,
    /// The other nodes, as of the last call of [`Self::read_changes`].
    pub(super) observed: Vec<ObservedNode>,
    /// The versions of all node states at that time, and whether their nodes were alive.
    versions: Vec<(ChitchatId, [Version; 2], bool)>,
}

/// Starts gossip with the nodes known from an earlier run. `generation` must exceed all earlier generations.
pub(super) async fn start(
    config: &MembershipConfig,
    generation: u64,
    known: &[SocketAddr],
    own: Vec<(String, String)>,
    transport: &dyn Transport,
) -> anyhow::Result<Gossiper> {
    let chitchat = ChitchatConfig {
        chitchat_id: ChitchatId::new(config.me.id.as_str(), generation, config.advertise),
        cluster_id: config.cluster.clone(),
        gossip_interval: config.gossip_interval,
        listen_addr: config.listen,
        // The worker contacts the configured seeds.
        seed_nodes: known.iter().map(SocketAddr::to_string).collect(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: PHI_THRESHOLD.into(),
            max_interval: MAX_INTERVAL,
            // Assumed until the first heartbeat. The default of 5 s would delay failure detection by half a minute.
            initial_interval: config.gossip_interval,
            dead_node_grace_period: DEAD_NODE_GRACE,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: DELETED_KEY_GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
        // V1 compresses the digest, which keeps it in one datagram for a few dozen nodes. All nodes use this version.
        protocol_version: ProtocolVersion::V1,
    };
    // Each new key raises the version by one.
    let written = own.len() as Version;
    let handle = chitchat::spawn_chitchat(chitchat, own, transport).await?;
    Ok(Gossiper { handle, written, published: None, observed: Vec::new(), versions: Vec::new() })
}

impl Gossiper {
    /// Publishes the local state. This node must be its only writer, so if the state has changed since the last call,
    /// nothing is written and the result is false.
    pub(super) fn write(&mut self, chitchat: &mut Chitchat, own: &LocalState) -> bool {
        let state = chitchat.self_node_state();
        // Keys are never deleted, so any other modification shows in one of these two versions.
        if (state.last_gc_version(), state.max_version()) != (0, self.written) {
            return false;
        }
        if self.published.as_ref() != Some(own) {
            for (key, value) in own.to_keys() {
                state.set(key, value);
            }
            self.written = state.max_version();
            self.published = Some(own.clone());
        }
        true
    }

    /// Updates [`Self::observed`], and returns whether anything but heartbeats has changed. Only then are states parsed.
    pub(super) fn read_changes(&mut self, chitchat: &Chitchat) -> bool {
        let live: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
        let states = chitchat.node_states().iter();
        let versions =
            states.map(|(id, state)| (id.clone(), [state.last_gc_version(), state.max_version()], live.contains(id)));
        let versions: Vec<_> = versions.collect();
        if versions != self.versions {
            self.versions = versions;
            self.observed = observations(chitchat, &live);
            return true;
        }
        for (node, (_, state)) in self.observed.iter_mut().zip(other_states(chitchat)) {
            node.heartbeat = state.heartbeat().into();
        }
        false
    }
}

/// Returns the digests of the other live nodes. Of two generations of a node, the later one counts.
pub(super) fn facts_digests(chitchat: &Chitchat) -> BTreeMap<NodeId, u64> {
    let mut live: Vec<&ChitchatId> = chitchat.live_nodes().filter(|id| *id != chitchat.self_chitchat_id()).collect();
    live.sort_by_key(|id| id.generation_id);
    let digest = |id| u64::from_str_radix(chitchat.node_state(id)?.get(FACTS_DIGEST)?, 16).ok();
    live.into_iter().filter_map(|id| Some((NodeId::from(&*id.node_id), digest(id)?))).collect()
}

/// Returns the nodes, dead or alive, whose latest generation says that it has no access lists.
pub(super) fn without_lists(chitchat: &Chitchat) -> BTreeSet<NodeId> {
    let mut states: Vec<_> = chitchat.node_states().iter().collect();
    states.sort_by_key(|(id, _)| id.generation_id);
    let latest: BTreeMap<_, _> = states.into_iter().map(|(id, state)| (&id.node_id, state.get(HAS_LISTS))).collect();
    latest.into_iter().filter(|(_, has_lists)| *has_lists == Some("false")).map(|(id, _)| NodeId::from(&**id)).collect()
}

/// Returns all node states except the local node's current generation.
fn other_states(chitchat: &Chitchat) -> impl Iterator<Item = (&ChitchatId, &NodeState)> {
    chitchat.node_states().iter().filter(|(id, _)| *id != chitchat.self_chitchat_id())
}

fn observations(chitchat: &Chitchat, live: &HashSet<&ChitchatId>) -> Vec<ObservedNode> {
    other_states(chitchat)
        .map(|(id, state)| ObservedNode {
            start: GossipId { id: id.node_id.clone(), generation: id.generation_id, gossip: id.gossip_advertise_addr },
            alive: live.contains(id),
            heartbeat: state.heartbeat().into(),
            advertised: Advertised::read(&id.node_id, |key| state.get(key)),
        })
        .collect()
}

/// Puts a floor under the timeout of the failure detector.
///
/// After a pause, chitchat makes up all missed rounds at once. The other nodes then expect heartbeats at that pace, and
/// would call the node dead again as soon as it has caught up.
#[derive(Default)]
pub(super) struct Heartbeats {
    /// The latest heartbeat of each live node, and when it was first seen.
    latest: HashMap<GossipId, (u64, Uptime)>,
}

impl Heartbeats {
    /// Keeps each live node in `observed` alive until it has been silent for a few gossip intervals.
    pub(super) fn update(&mut self, observed: &mut [ObservedNode], gossip_interval: Duration, now: Uptime) {
        let before = std::mem::take(&mut self.latest);
        for node in observed {
            let known = before.get(&node.start);
            let heard = known.filter(|(heartbeat, _)| *heartbeat == node.heartbeat).map_or(now, |(_, at)| *at);
            node.alive |= known.is_some() && now.duration_since(heard) < gossip_interval * MIN_SILENCE;
            if node.alive {
                self.latest.insert(node.start.clone(), (node.heartbeat, heard));
            }
        }
    }
}

pub(super) struct DeadNodes {
    me: NodeId,
    nodes: BTreeMap<Arc<str>, DeadNode>,
}

struct DeadNode {
    /// Its newest generation.
    observation: ObservedNode,
    since: Uptime,
}

impl DeadNodes {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, nodes: BTreeMap::new() }
    }

    /// Records the dead nodes in `observed`, and adds those that chitchat has dropped. `now` must be monotonic.
    pub(super) fn update(&mut self, observed: &mut Vec<ObservedNode>, now: Uptime) {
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

    fn record(&mut self, observed: &[ObservedNode], now: Uptime) {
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
        self.nodes.retain(|_, node| now.duration_since(node.since) < node.retention());
    }
}

impl DeadNode {
    /// Deltas are queued only for listed nodes, and no comparison can add up the downloads that two sides of a cut have
    /// counted. A holder that may return therefore stays listed for as long as its deltas are valid.
    fn retention(&self) -> Duration {
        let holder = self.observation.advertised.as_ref().ok().filter(|state| !state.leaving && state.me.weight > 0);
        RETENTION.max(Duration::from_secs(holder.map_or(0, |state| state.me.peer_ttl.into())))
    }
}
