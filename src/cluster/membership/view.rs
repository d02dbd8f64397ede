//! Turns gossip observations into the list of members. Performs no I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::clocks::ClockReading;
use crate::membership::advertised::{Advertised, AdvertisedError, Me};
use crate::membership::conflict::{Conflict, Difference};
use crate::membership::groups::{Group, Others};
use crate::membership::member::{Member, Members, NodeId};
use tidings_common::faults;

/// By this time, echoes of an earlier start of this node and the state of newly seen nodes have arrived.
const SETTLE: Duration = Duration::from_secs(3);
/// How long a node's advertisement may stay incomplete before the node is ignored.
const INCOMPLETE: Duration = Duration::from_secs(10);
/// This many heartbeats after [`SETTLE`] rule out a late echo.
const DUPLICATE_HEARTBEATS: u32 = 2;
/// Of two nodes with the same name, the newcomer stops. If both still run after this time, the one that started later
/// takes no part in the cluster.
const DUPLICATE_STAYS: Duration = Duration::from_secs(30);
/// By this time a new node has heard of the nodes that agree with it, and can judge those that do not.
const JUDGE: Duration = Duration::from_secs(2);

/// One start of gossip on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Start {
    pub id: Arc<str>,
    /// Greater for later starts.
    pub generation: u64,
    pub gossip: SocketAddr,
}

/// What gossip knows of one start of a node.
#[derive(Clone, Debug)]
pub struct ObservedNode {
    pub start: Start,
    /// Its heartbeats arrive regularly.
    pub alive: bool,
    /// Increases while the node is alive.
    pub heartbeat: u64,
    pub advertised: Result<Advertised, AdvertisedError>,
}

/// What was observed so far, as needed to judge the next observations.
#[derive(Debug)]
pub struct View {
    me: Me,
    gossip: SocketAddr,
    known: HashMap<Start, KnownMember>,
    /// The clocks of other nodes that are too far from this one's.
    far: BTreeMap<NodeId, ClockReading>,
    ignored: u64,
    warned_of_duplicate: bool,
}

#[derive(Debug)]
struct KnownMember {
    since: Duration,
    was_alive: bool,
    heartbeat: u64,
    /// How often the heartbeat increased after [`SETTLE`].
    late_heartbeats: u32,
    warned: bool,
}

/// The best observation of each node: those alive before dead ones, later starts before earlier ones.
type Best = BTreeMap<NodeId, ((bool, u64, SocketAddr), Member)>;

impl View {
    /// The view of a node with this gossip address.
    pub fn new(me: Me, gossip: SocketAddr) -> Self {
        Self { me, gossip, known: HashMap::new(), far: BTreeMap::new(), ignored: 0, warned_of_duplicate: false }
    }

    /// How many node starts were ignored because what they advertise is unusable.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }

    /// Records the clocks of other nodes. Must not be called while judgement is held back, as after a pause: datagrams
    /// that are read late seem to come from the past.
    pub fn set_clocks(&mut self, readings: Vec<ClockReading>) {
        let far = readings.into_iter().filter(|reading| reading.is_far() && !faults::ADMIT_WRONG_CLOCKS.is_on());
        self.far = far.map(|reading| (reading.node.clone(), reading)).collect();
    }

    /// The members according to `observed`, including this node as it advertises itself (`own`), and the worst
    /// conflict. This node is not alive while a conflict keeps it out of the cluster. If `hold` is set, no node that
    /// was alive in `before` goes down or is forgotten. `now` never goes back.
    pub fn update(
        &mut self,
        observed: &[ObservedNode],
        own: &Advertised,
        before: &Members,
        hold: bool,
        now: Duration,
    ) -> (Members, Option<Conflict>) {
        let present: HashSet<&Start> = observed.iter().map(|heard| &heard.start).collect();
        self.known.retain(|start, _| present.contains(start));

        let mut best = Best::new();
        let mut duplicate = None;
        let mut refused: HashSet<NodeId> = self.far.keys().cloned().collect();
        let (mut agreeing, mut neighbours, mut others) = (Group::default(), Group::default(), Others::default());
        agreeing.add(own);
        neighbours.add(own);
        self.far.values().for_each(|reading| others.add_clock(reading));
        let undecided = self.is_undecided(observed, before, now);
        for heard in observed {
            self.record(heard, now);
            if *heard.start.id == *self.me.id.as_str() {
                duplicate = duplicate.or(self.duplicate_of_self(heard, now));
                continue;
            }
            let Some(said) = self.usable(heard, now) else { continue };
            if let Some(difference) = self.difference(&said.me) {
                refused.insert(said.me.id.clone());
                // A dead node is no conflict.
                if heard.alive {
                    others.add(said, difference);
                }
            } else if !undecided && !self.far.contains_key(&said.me.id) && self.admits(heard, now) {
                if heard.alive {
                    agreeing.add(said);
                }
                if heard.alive && said.me.region == self.me.region {
                    neighbours.add(said);
                }
                let rank = (heard.alive, heard.start.generation, heard.start.gossip);
                let member = || (rank, said.member(heard.alive));
                let entry = best.entry(said.me.id.clone()).or_insert_with(member);
                if entry.0 < rank {
                    *entry = member();
                }
            }
        }
        let mut members: BTreeMap<_, _> = best.into_iter().map(|(id, (_, member))| (id, member)).collect();
        if hold {
            keep_alive(&mut members, before, &refused);
        }
        let disagreement = others.disagreement(&agreeing, &neighbours).filter(|it| !it.outvoted || now >= JUDGE);
        let conflict = duplicate.or(disagreement.map(Conflict::Disagreement));
        let takes_part = !conflict.as_ref().is_some_and(Conflict::is_outvoted);
        members.insert(self.me.id.clone(), own.member(takes_part));
        (Members(members.into_values().collect()), conflict)
    }

    fn record(&mut self, heard: &ObservedNode, now: Duration) {
        let known = self.known.entry(heard.start.clone()).or_insert(KnownMember {
            since: now,
            was_alive: false,
            heartbeat: heard.heartbeat,
            late_heartbeats: 0,
            warned: false,
        });
        known.was_alive |= heard.alive;
        if heard.heartbeat > known.heartbeat {
            known.heartbeat = heard.heartbeat;
            known.late_heartbeats += u32::from(now - known.since > SETTLE);
        }
    }

    /// The conflict with another live node of our name, if this node has to give way: the one that was there first
    /// stays, whatever their clocks say. An echo of an earlier start of this node is no conflict.
    fn duplicate_of_self(&mut self, heard: &ObservedNode, now: Duration) -> Option<Conflict> {
        let known = self.known.get(&heard.start)?;
        if heard.start.gossip == self.gossip || !heard.alive || known.late_heartbeats < DUPLICATE_HEARTBEATS {
            return None;
        }
        let other = heard.start.gossip;
        let said = heard.advertised.as_ref().ok();
        let theirs = said.map_or(heard.start.generation, |said| said.me.incarnation);
        let started_later = (theirs, other) < (self.me.incarnation, self.gossip);
        let established = said.is_some_and(|said| !said.held.is_empty());
        let newcomer = known.since <= SETTLE && (established || started_later);
        if newcomer || (started_later && now - known.since > DUPLICATE_STAYS) {
            return Some(Conflict::DuplicateId { id: self.me.id.clone(), other, newcomer });
        }
        if !self.warned_of_duplicate {
            self.warned_of_duplicate = true;
            tracing::warn!(node = %self.me.id, %other, "another node with this node's name has started, and should stop");
        }
        None
    }

    fn usable<'a>(&mut self, heard: &'a ObservedNode, now: Duration) -> Option<&'a Advertised> {
        let error = match &heard.advertised {
            Ok(said) => return Some(said),
            Err(error) => error,
        };
        let known = self.known.get_mut(&heard.start)?;
        let on_its_way = matches!(error, AdvertisedError::Missing(_)) && now - known.since < INCOMPLETE;
        if heard.alive && !on_its_way && !known.warned {
            known.warned = true;
            self.ignored += 1;
            // Its id is not logged: it may be any text.
            tracing::warn!(gossip = %heard.start.gossip, "ignoring a node: {error}");
        }
        None
    }

    /// What keeps a node out of this node's cluster, apart from its clock.
    fn difference(&self, theirs: &Me) -> Option<Difference> {
        let ours = &self.me;
        let overlap = ours.versions[0] <= theirs.versions[1] && theirs.versions[0] <= ours.versions[1];
        if ours.partitions != theirs.partitions {
            Some(Difference::Partitions { theirs: theirs.partitions, ours: ours.partitions })
        } else if ours.replicas != theirs.replicas {
            Some(Difference::Replicas { theirs: theirs.replicas, ours: ours.replicas })
        } else if ours.peer_ttl != theirs.peer_ttl {
            Some(Difference::PeerTtl { theirs: theirs.peer_ttl, ours: ours.peer_ttl })
        } else if ours.secret != theirs.secret {
            Some(Difference::Secret)
        } else if !overlap {
            Some(Difference::Versions { theirs: theirs.versions, ours: ours.versions })
        } else if ours.region == theirs.region && ours.replicate != theirs.replicate {
            // Checked last: only nodes that agree in everything else are judged within their region alone.
            Some(Difference::Replicate { theirs: theirs.replicate, ours: ours.replicate })
        } else {
            None
        }
    }

    /// Whether this node has just started and has heard of a node that disagrees. Until [`JUDGE`] it then admits none: with
    /// members it would begin to serve, and might turn out to be the one that is wrong.
    fn is_undecided(&self, observed: &[ObservedNode], before: &Members, now: Duration) -> bool {
        let disagrees = |heard: &ObservedNode| {
            heard.advertised.as_ref().is_ok_and(|said| said.me.id != self.me.id && self.difference(&said.me).is_some())
        };
        now < JUDGE && before.0.len() < 2 && observed.iter().any(disagrees)
    }

    /// A node counts once it was seen alive; one known only as dead counts after [`SETTLE`].
    fn admits(&self, heard: &ObservedNode, now: Duration) -> bool {
        self.known.get(&heard.start).is_some_and(|known| known.was_alive || now - known.since > SETTLE)
    }
}

fn keep_alive(members: &mut BTreeMap<NodeId, Member>, before: &Members, refused: &HashSet<NodeId>) {
    for was in before.0.iter().filter(|was| was.alive && !refused.contains(&was.id)) {
        match members.get_mut(&was.id) {
            Some(now) if now.incarnation == was.incarnation => now.alive = true,
            Some(now) if now.alive => {}
            _ => _ = members.insert(was.id.clone(), was.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
