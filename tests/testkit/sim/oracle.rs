//! Client-side history of announces and acknowledgements, against which the cluster is checked.

use std::collections::{BTreeMap, BTreeSet};

use tidings_common::clock::Uptime;
use tidings_protocol::{Family, PeerAddr, PeerList};
use tidings_swarm::{AddressFamily, Role, V4, V6};

use super::clients::CLIENT_TIMEOUT;
use super::faults::FaultLog;
use super::plan::Plan;

/// A swarm and a peer.
pub type Key = (u32, PeerAddr);

/// One announce to one node.
#[derive(Clone, Copy, Debug)]
pub struct Op {
    pub sent: Uptime,
    /// Time of the acknowledgement. An unacknowledged announce may or may not take effect.
    pub acked: Option<Uptime>,
    pub stopped: bool,
    pub seeder: bool,
    /// The event was `completed`.
    pub completed: bool,
    pub region: usize,
    /// The node that received it.
    pub node: usize,
    pub nonce: u16,
    pub route: Route,
    /// Every node that had it has crashed, or has reported its loss.
    pub is_excused: bool,
}

/// The way that an announce took from the node that received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// To the first reachable holder.
    Direct,
    /// It was hedged, or some node of the region was bypassing a holder of its partition.
    Detour,
    /// No holder was reachable.
    LastResort,
    /// The client got no response.
    Unknown,
}

impl Op {
    /// Returns the role that the peer has after this operation.
    pub fn role(&self) -> Role {
        match self {
            Self { stopped: true, .. } => Role::Stopped,
            Self { seeder: true, .. } => Role::Seeder,
            _ => Role::Leecher,
        }
    }

    /// Returns when the client had its reply or gave up.
    pub fn ended(&self) -> Uptime {
        self.acked.unwrap_or(self.sent + CLIENT_TIMEOUT)
    }

    /// Returns when it had its stamp. A paused node stamps an announce when it resumes, by the clock that it has then.
    fn stamped(&self, faults: &FaultLog) -> Uptime {
        let stalls = faults.stalls.iter().filter(|stall| stall.node == self.node && stall.from <= self.ended());
        stalls.map(|stall| stall.until).fold(self.ended(), Uptime::max)
    }

    /// Whether `later` may have been served by a holder to which this announce had not yet been replicated.
    pub fn may_be_unseen_by(&self, later: &Op, faults: &FaultLog) -> bool {
        let may_differ = self.route != Route::Direct
            || later.route != Route::Direct
            || !faults.sick_delay(self.sent).is_zero()
            || faults.net(self.region, self.sent, later.ended());
        may_differ && later.sent < faults.replicated(self.region, self.ended())
    }
}

/// Whether two announces of a peer may be stamped in the wrong order. That takes clock skew, and a holder that lacks
/// the earlier announce, as it would otherwise ask for a later time.
pub fn may_be_reordered(plan: &Plan, faults: &FaultLog, ops: &[Op]) -> bool {
    let mut pairs = ops.iter().zip(&ops[1..]);
    pairs.any(|(one, next)| one.may_be_unseen_by(next, faults) && plan.has_skew(ops[0].sent, next.ended()))
}

/// Whether clock skew may have affected the stamp of one of a peer's announces.
pub fn has_skewed_stamps(plan: &Plan, faults: &FaultLog, ops: &[Op]) -> bool {
    ops.iter().any(|op| plan.has_skew(ops[0].sent, op.stamped(faults)))
}

/// The announce history of every peer.
#[derive(Default)]
pub struct Oracle {
    pub ops: BTreeMap<Key, Vec<Op>>,
    /// Number of regions that have completed their final reads.
    pub final_reads_done: usize,
}

impl Oracle {
    /// Records an announce, and returns its position.
    pub fn sent(&mut self, key: Key, op: Op) -> usize {
        let ops = self.ops.entry(key).or_default();
        ops.push(op);
        ops.len() - 1
    }

    /// Returns the announces of each peer of a swarm.
    pub fn peers(&self, swarm: u32) -> impl Iterator<Item = &[Op]> {
        self.ops.iter().filter(move |((of, _), _)| *of == swarm).map(|(_, ops)| ops.as_slice())
    }

    pub fn acked(&mut self, key: Key, at: usize, now: Uptime, route: Route) {
        if let Some(op) = self.ops.get_mut(&key).and_then(|ops| ops.get_mut(at)) {
            op.acked = Some(now);
            op.route = route;
        }
    }
}

/// Returns a peer's last acknowledged announce, unless the peer ever attempted to stop.
pub fn alive(ops: &[Op]) -> Option<&Op> {
    let at = ops.iter().rposition(|op| op.acked.is_some() && !op.stopped)?;
    // An announce that was concurrent with a stop may have been applied before it.
    let stopped = ops[at + 1..].iter().any(|op| op.stopped) || ops[..at].iter().any(|op| op.stopped);
    (!stopped).then_some(&ops[at])
}

/// The peers of a reply.
pub struct ReturnedPeers(pub BTreeSet<PeerAddr>);

impl ReturnedPeers {
    pub fn new(list: &PeerList) -> Self {
        let peers = list.compact.chunks_exact(list.family.stride()).filter_map(|bytes| match list.family {
            Family::V4 => V4::key_from(bytes).map(V4::peer),
            Family::V6 => V6::key_from(bytes).map(V6::peer),
        });
        Self(peers.collect())
    }
}
