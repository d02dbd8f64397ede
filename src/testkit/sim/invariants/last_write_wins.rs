//! Last write wins: after the faults end, every copy reflects a peer's last announce, even if an older announce was
//! applied later. A peer sends an announce only after its previous one completed or timed out.
//!
//! Exempt are peers whose last announce was unacknowledged or may have been lost in a crash before replication, and
//! peers that announced while clock skew could reorder stamps.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_swarm::Role;

use super::durability::may_die_with_node;
use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::plan::info_hash;

pub const NAME: &str = "last write wins";
/// The longest that a crashed node stays down, and the time for it to catch up.
const MAX_DOWNTIME: Duration = Duration::from_secs(15);

pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    for ((swarm, peer), ops) in &oracle.ops {
        let Some(last) = ops.last().filter(|last| last.sent < world.plan.end) else { continue };
        let Some(acked) = last.acked else { continue };
        if may_die_with_node(world, &faults, last, acked) || world.plan.has_skew(ops[0].sent, acked) {
            continue;
        }
        // The hints for a replica that was down die with the next node.
        let crashed = |from, to| faults.crashed(last.region, from, to);
        if crashed(last.sent.saturating_sub(MAX_DOWNTIME), last.sent) > 0
            && crashed(last.sent, acked + MAX_DOWNTIME) > 0
        {
            continue;
        }
        let expected = match last {
            last if last.stopped => Role::Stopped,
            last if last.seeder => Role::Seeder,
            _ => Role::Leecher,
        };
        for (node, dump) in dumps {
            // Missing records are reported by the durability invariant.
            let record = dump.held_copy(*swarm).and_then(|copy| copy.records.get(&(info_hash(*swarm), *peer)));
            let Some(role) = record.map(|record| record.role) else { continue };
            world.checked(NAME);
            if role != expected {
                let at = last.sent.as_secs_f64();
                let message =
                    format!("{peer:?} of swarm {swarm} is {role:?} on n{node}, but {expected:?} since {at:.3}");
                world.violated(NAME, message);
            }
        }
    }
}
