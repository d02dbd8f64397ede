//! Turns gossip observations into the list of members. Performs no I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_common::faults;

use crate::gossip_transport::clocks::ClockReading;
use crate::membership::advertised::{Advertised, AdvertisedError, NodeDescriptor};
use crate::membership::conflict::{Conflict, Difference, Group, IncompatibleGroups};
use crate::membership::member::{Member, Members, NodeId};

/// Time for a newly seen node's state, or the last heartbeats of this node's previous run, to propagate.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// A node whose state stays incomplete for this long is reported as ignored.
const INCOMPLETE_STATE_TIMEOUT: Duration = Duration::from_secs(10);
/// Heartbeats after [`SETTLE_TIME`] that distinguish a live duplicate from delayed gossip.
const DUPLICATE_HEARTBEATS: u32 = 2;
/// If two nodes with one id both keep running for this long, the one that started later is excluded.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a new node to discover compatible nodes before it can be outvoted.
const VOTE_DELAY: Duration = Duration::from_secs(2);

/// Identifies one run of gossip on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GossipId {
    pub id: Arc<str>,
    /// Increases with each restart of the node or of its gossip.
    pub generation: u64,
    pub gossip: SocketAddr,
}

/// The gossip state of one generation of a node.
#[derive(Clone, Debug)]
pub struct ObservedNode {
    pub start: GossipId,
    /// Result of the failure detector.
    pub alive: bool,
    /// Increases while the node is alive.
    pub heartbeat: u64,
    pub advertised: Result<Advertised, AdvertisedError>,
}

/// Derives the member list and conflicts from successive gossip observations.
#[derive(Debug)]
pub struct View {
    me: NodeDescriptor,
    gossip: SocketAddr,
    known: HashMap<GossipId, KnownMember>,
    /// Nodes with excessive clock skew.
    skewed: BTreeMap<NodeId, ClockReading>,
    ignored: u64,
    warned_of_duplicate: bool,
}

#[derive(Debug)]
struct KnownMember {
    since: Uptime,
    was_alive: bool,
    heartbeat: u64,
    /// Number of heartbeat increases after [`SETTLE_TIME`].
    late_heartbeats: u32,
    warned: bool,
}

/// The preferred observation of each node: live before dead, then newest generation.
type BestObservations = BTreeMap<NodeId, ((bool, u64, SocketAddr), Member)>;

impl View {
    /// Creates the view of node `me`, whose gossip address is `gossip`.
    pub fn new(me: NodeDescriptor, gossip: SocketAddr) -> Self {
        Self { me, gossip, known: HashMap::new(), skewed: BTreeMap::new(), ignored: 0, warned_of_duplicate: false }
    }

    /// Sets this node's gossip address, after it has changed.
    pub(crate) fn set_gossip(&mut self, gossip: SocketAddr) {
        self.gossip = gossip;
    }

    /// Returns the number of node generations ignored because of invalid state.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }

    /// Updates the clock offsets of other nodes. Must not be called while failure detection is suspended after a pause,
    /// because datagrams that are read late look like clock skew.
    pub fn set_clocks(&mut self, readings: Vec<ClockReading>) {
        let skewed =
            readings.into_iter().filter(|reading| reading.exceeds_max_skew() && !faults::ADMIT_WRONG_CLOCKS.is_on());
        self.skewed = skewed.map(|reading| (reading.node.clone(), reading)).collect();
    }

    /// Returns the member list, including the local node (`own`), and the most severe conflict.
    ///
    /// The local node is not alive while a conflict excludes it. With `hold`, compatible nodes that are alive in
    /// `before` stay alive. `now` must be monotonic.
    pub fn update(
        &mut self,
        observed: &[ObservedNode],
        own: &Advertised,
        before: &Members,
        hold: bool,
        now: Uptime,
    ) -> (Members, Option<Conflict>) {
        let present: HashSet<&GossipId> = observed.iter().map(|observation| &observation.start).collect();
        self.known.retain(|start, _| present.contains(start));

        let mut best = BestObservations::new();
        let mut duplicate = None;
        let mut rejected: HashSet<NodeId> = self.skewed.keys().cloned().collect();
        let mut agreeing = Group::default();
        let mut neighbours = Group::default();
        let mut others = IncompatibleGroups::default();
        agreeing.add(own);
        neighbours.add(own);
        for reading in self.skewed.values() {
            others.add_clock(reading);
        }
        let undecided = self.is_undecided(observed, before, now);
        for observation in observed {
            self.record(observation, now);
            if *observation.start.id == *self.me.id.as_str() {
                duplicate = duplicate.or(self.duplicate_of_self(observation, now));
                continue;
            }
            let Some(state) = self.usable(observation, now) else { continue };
            if let Some(difference) = self.difference(&state.me) {
                rejected.insert(state.me.id.clone());
                // A dead node is no conflict.
                if observation.alive {
                    others.add(state, difference);
                }
            } else if !undecided && !self.skewed.contains_key(&state.me.id) && self.admits(observation, now) {
                if observation.alive {
                    agreeing.add(state);
                }
                if observation.alive && state.me.region == self.me.region {
                    neighbours.add(state);
                }
                let rank = (observation.alive, observation.start.generation, observation.start.gossip);
                let member = || (rank, state.member(observation.alive));
                let entry = best.entry(state.me.id.clone()).or_insert_with(member);
                if entry.0 < rank {
                    *entry = member();
                }
            }
        }
        let mut members: BTreeMap<_, _> = best.into_iter().map(|(id, (_, member))| (id, member)).collect();
        // A node that has restarted stays as it was until its new generation is admitted.
        let is_observed = |id: &NodeId| observed.iter().any(|node| *node.start.id == *id.as_str());
        for was in before.0.iter().filter(|was| !was.alive && !rejected.contains(&was.id) && is_observed(&was.id)) {
            members.entry(was.id.clone()).or_insert_with(|| was.clone());
        }
        if hold {
            keep_alive(&mut members, before, &rejected);
        }
        let disagreement = others
            .disagreement(&agreeing, &neighbours)
            .filter(|vote| !vote.outvoted || now.since_start() >= VOTE_DELAY);
        let conflict = duplicate.or(disagreement.map(Conflict::Disagreement));
        let participates = !conflict.as_ref().is_some_and(Conflict::is_outvoted);
        members.insert(self.me.id.clone(), own.member(participates));
        (Members(members.into_values().collect()), conflict)
    }

    fn record(&mut self, observation: &ObservedNode, now: Uptime) {
        let known = self.known.entry(observation.start.clone()).or_insert(KnownMember {
            since: now,
            was_alive: false,
            heartbeat: observation.heartbeat,
            late_heartbeats: 0,
            warned: false,
        });
        known.was_alive |= observation.alive;
        if observation.heartbeat > known.heartbeat {
            known.heartbeat = observation.heartbeat;
            known.late_heartbeats += u32::from(now.duration_since(known.since) > SETTLE_TIME);
        }
    }

    /// Returns a conflict if this node must yield to a live node with the same id. The node that joined first wins,
    /// regardless of clocks. Stale gossip about this node's previous run is not a conflict. A copy of its disk may
    /// advertise the same address, so only heartbeats tell the two apart.
    fn duplicate_of_self(&mut self, observation: &ObservedNode, now: Uptime) -> Option<Conflict> {
        let known = self.known.get(&observation.start)?;
        if !observation.alive || known.late_heartbeats < DUPLICATE_HEARTBEATS {
            return None;
        }
        let other = observation.start.gossip;
        let state = observation.advertised.as_ref().ok();
        let theirs = state.map_or(observation.start.generation, |state| state.me.incarnation);
        let started_later = (theirs, other) < (self.me.incarnation, self.gossip);
        let established = state.is_some_and(|state| !state.held.is_empty());
        let newcomer = known.since.since_start() <= SETTLE_TIME && (established || started_later);
        if newcomer || (started_later && now.duration_since(known.since) > DUPLICATE_TIMEOUT) {
            return Some(Conflict::DuplicateId { id: self.me.id.clone(), other, newcomer });
        }
        if !self.warned_of_duplicate {
            self.warned_of_duplicate = true;
            tracing::warn!(node = %self.me.id, %other, "a newer node has the same node.id and should stop");
        }
        None
    }

    fn usable<'a>(&mut self, observation: &'a ObservedNode, now: Uptime) -> Option<&'a Advertised> {
        let error = match &observation.advertised {
            Ok(state) => return Some(state),
            Err(error) => error,
        };
        let known = self.known.get_mut(&observation.start)?;
        let pending =
            matches!(error, AdvertisedError::Missing(_)) && now.duration_since(known.since) < INCOMPLETE_STATE_TIMEOUT;
        if observation.alive && !pending && !known.warned {
            known.warned = true;
            self.ignored += 1;
            // The id is unvalidated, so it is not logged.
            let hint = match error {
                // A node sends its state only in reply to a digest.
                AdvertisedError::Missing(_) => "; it probably receives no gossip, so check that its UDP port is open",
                AdvertisedError::Malformed(_) => "",
            };
            tracing::warn!(gossip = %observation.start.gossip, "ignoring a node: {error}{hint}");
        }
        None
    }

    /// Returns the first incompatible setting of another node.
    fn difference(&self, theirs: &NodeDescriptor) -> Option<Difference> {
        let ours = &self.me;
        let overlap = ours.versions[0] <= theirs.versions[1] && theirs.versions[0] <= ours.versions[1];
        if ours.partitions != theirs.partitions {
            Some(Difference::Partitions { theirs: theirs.partitions, ours: ours.partitions })
        } else if ours.replicas != theirs.replicas {
            Some(Difference::Replicas { theirs: theirs.replicas, ours: ours.replicas })
        } else if ours.label.mode != theirs.label.mode {
            Some(Difference::Private)
        } else if ours.secret != theirs.secret {
            Some(Difference::Secret)
        } else if ours.label.id != theirs.label.id {
            Some(Difference::Identity { theirs: theirs.label.id, ours: ours.label.id })
        } else if !overlap {
            Some(Difference::Versions { theirs: theirs.versions, ours: ours.versions })
        } else if ours.region == theirs.region && ours.replicate != theirs.replicate {
            // Checked last: the regional vote applies only to nodes that match in everything else.
            Some(Difference::Replicate { theirs: theirs.replicate, ours: ours.replicate })
        } else {
            None
        }
    }

    /// Whether this node is starting and has seen an incompatible node. It then admits no members until [`VOTE_DELAY`],
    /// because it would start serving before it is known which side is misconfigured.
    fn is_undecided(&self, observed: &[ObservedNode], before: &Members, now: Uptime) -> bool {
        let disagrees = |observation: &ObservedNode| {
            observation
                .advertised
                .as_ref()
                .is_ok_and(|state| state.me.id != self.me.id && self.difference(&state.me).is_some())
        };
        now.since_start() < VOTE_DELAY && before.0.len() < 2 && observed.iter().any(disagrees)
    }

    /// A node counts once it was seen alive; one known only as dead counts after [`SETTLE_TIME`].
    fn admits(&self, observation: &ObservedNode, now: Uptime) -> bool {
        self.known
            .get(&observation.start)
            .is_some_and(|known| known.was_alive || now.duration_since(known.since) > SETTLE_TIME)
    }
}

fn keep_alive(members: &mut BTreeMap<NodeId, Member>, before: &Members, rejected: &HashSet<NodeId>) {
    for was in before.0.iter().filter(|was| was.alive && !rejected.contains(&was.id)) {
        match members.get_mut(&was.id) {
            Some(now) if now.incarnation == was.incarnation => now.alive = true,
            Some(now) if now.alive => {}
            _ => _ = members.insert(was.id.clone(), was.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
