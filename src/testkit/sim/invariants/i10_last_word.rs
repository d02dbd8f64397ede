//! I10: once the faults are over, every copy has a peer as its last announce described it, even if an older announce was applied
//! later. Checked if that last announce was acknowledged, if no node of its region crashed before it was replicated, and if all
//! clocks were right. A peer announces only after its previous announce was answered or given up.

use std::collections::BTreeMap;

use tidings_swarm::{Partition, Role};

use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::plan::info_hash;

pub const NAME: &str = "I10 last word";

pub fn at_the_end(world: &World, dumps: &BTreeMap<usize, Dump>) {
    if world.plan.has_skew() {
        return;
    }
    let (oracle, faults) = (world.oracle.lock(), world.faults.lock());
    for ((swarm, peer), ops) in &oracle.ops {
        let Some(last) = ops.last().filter(|last| last.sent < world.plan.end) else { continue };
        let Some(acked) = last.acked else { continue };
        if faults.crashed(last.region, last.sent, faults.replicated(last.region, acked)) > 0 {
            continue;
        }
        let said = match last {
            last if last.stopped => Role::Stopped,
            last if last.seeder => Role::Seeder,
            _ => Role::Leecher,
        };
        for (node, dump) in dumps {
            for copy in dump.copies.iter().filter(|(partition, _)| dump.held.contains(Partition(**partition))) {
                world.checked(NAME);
                let held = copy.1.records.get(&(info_hash(*swarm), *peer)).map(|held| held.role);
                if held.is_some_and(|held| held != said) {
                    let at = last.sent.as_secs_f64();
                    let what =
                        format!("{peer:?} of swarm {swarm} was {said:?} from {at:.3} on and is {held:?} on n{node}");
                    world.violated(NAME, what);
                }
            }
        }
    }
}
