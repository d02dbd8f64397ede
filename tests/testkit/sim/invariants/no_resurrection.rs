//! No resurrection: after the faults end, a stopped peer is not live in any copy.
//!
//! [Survival](super::survival) demands that while the clocks agree. This invariant adds skewed clocks, for peers whose
//! stop and preceding announce were both acknowledged in the same region, with no fault from 25 s before the announce
//! until the stop settled. A sickness is no such fault. But if a stop overtakes the replication of an earlier announce,
//! only the clocks order the two, so these must agree.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_common::clock::Uptime;
use tidings_swarm::Role;

use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::oracle::may_be_reordered;
use crate::sim::plan::info_hash;

pub const NAME: &str = "no resurrection";

pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    for ((swarm, peer), ops) in &oracle.ops {
        let [.., before, stop] = ops[..] else { continue };
        let (Some(_), Some(acked)) = (before.acked, stop.acked) else { continue };
        let settled = acked + Duration::from_secs(1) + faults.sick_delay(acked);
        let region = stop.region;
        let disrupted = (0..3).any(|region| faults.net(region, before.sent, settled))
            || stop.is_excused
            || world.plan.has_excess_skew(before.sent, Uptime::MAX)
            || may_be_reordered(&world.plan, &faults, ops)
            || faults.crashed(region, before.sent.saturating_sub(Duration::from_secs(25)), settled) > 0;
        if !stop.stopped || before.stopped || before.region != region || disrupted {
            continue;
        }
        for (node, dump) in dumps {
            let Some(copy) = dump.held_copy(*swarm) else { continue };
            world.checked(NAME);
            if copy.records.get(&(info_hash(*swarm), *peer)).is_some_and(|held| held.role != Role::Stopped) {
                let at = stop.sent;
                world.violated(NAME, format!("{peer:?} of swarm {swarm} stopped at {at:?} but is live on n{node}"));
            }
        }
    }
}
