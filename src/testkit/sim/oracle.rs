//! Client-side history of announces and acknowledgements, against which the cluster is checked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_protocol::{Family, PeerAddr, PeerList};
use tidings_swarm::{AddressFamily, V4, V6};

/// A swarm and a peer.
pub type Key = (u32, PeerAddr);

/// One announce to one node.
#[derive(Clone, Copy, Debug)]
pub struct Op {
    pub sent: Duration,
    /// Time of the acknowledgement. An unacknowledged announce may or may not take effect.
    pub acked: Option<Duration>,
    pub stopped: bool,
    pub seeder: bool,
    pub region: usize,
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

    pub fn acked(&mut self, key: Key, at: usize, now: Duration) {
        if let Some(op) = self.ops.get_mut(&key).and_then(|ops| ops.get_mut(at)) {
            op.acked = Some(now);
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
