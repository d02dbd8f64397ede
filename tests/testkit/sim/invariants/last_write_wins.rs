//! Last write wins: after the faults end, every copy reflects a peer's last announce, even if an older announce was
//! applied later. A peer sends an announce only after its previous one completed or timed out.
//!
//! Exempt are peers whose last announce was unacknowledged or whose loss is [excused](super::survival), and
//! peers that announced while clock skew could reorder stamps.

use std::collections::BTreeMap;

use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::oracle::has_skewed_stamps;
use crate::sim::plan::info_hash;

pub const NAME: &str = "last write wins";

pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    for ((swarm, peer), ops) in &oracle.ops {
        let Some(last) = ops.last().filter(|last| last.sent < world.plan.end) else { continue };
        if last.acked.is_none() || last.is_excused || has_skewed_stamps(&world.plan, &faults, ops) {
            continue;
        }
        let expected = last.role();
        for (node, dump) in dumps {
            // Missing records are reported by the survival invariant.
            let record = dump.held_copy(*swarm).and_then(|copy| copy.records.get(&(info_hash(*swarm), *peer)));
            let Some(role) = record.map(|record| record.role) else { continue };
            world.checked(NAME);
            if role != expected {
                let at = last.sent.since_start().as_secs_f64();
                let message =
                    format!("{peer:?} of swarm {swarm} is {role:?} on n{node}, but {expected:?} since {at:.3}");
                world.violated(NAME, message);
            }
        }
    }
}
