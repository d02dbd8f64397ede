//! Survival: at the end, every holder in every region reflects each peer's last acknowledged announce or stop.
//!
//! No window of time excuses a loss. It is excused only if every node that had the record crashed, or reported the loss
//! at its exit (see [`custody`](crate::sim::custody)). During a rolling restart, no node may report one.
//!
//! Wrong clocks are outside this invariant: skew can reorder a stop, and excess skew can expire a record.

use std::collections::BTreeMap;

use tidings_swarm::Role;

use super::durability::GUARANTEED_LIFETIME;
use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::faults::FaultLog;
use crate::sim::oracle::{Op, alive, has_skewed_stamps};
use crate::sim::plan::{Plan, Profile, info_hash, name};

pub const NAME: &str = "survival";
/// Name under which the writes that had to survive or be excused are counted among the checks.
pub const WRITES: &str = "writes";
/// Name under which the excused writes are counted among the checks.
pub const EXCUSED_WRITES: &str = "excused writes";

/// Checks the number of records that no other node has confirmed to an exiting one.
pub fn check_exit(world: &World, node: usize, unconfirmed: u64) {
    if world.plan.profile == Profile::Rolling && unconfirmed > 0 {
        world.violated(NAME, format!("{} exits with {unconfirmed} unconfirmed records", name(node)));
    }
}

pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    for ((swarm, peer), ops) in &world.oracle.lock().ops {
        let Some(last) = last_write(&world.plan, &world.faults.lock(), ops) else { continue };
        world.checked(WRITES);
        if last.is_excused {
            world.checked(EXCUSED_WRITES);
            continue;
        }
        for (node, dump) in dumps {
            let Some(copy) = dump.held_copy(*swarm) else { continue };
            world.checked(NAME);
            let is_live = copy.records.get(&(info_hash(*swarm), *peer)).is_some_and(|held| held.role != Role::Stopped);
            if is_live == last.stopped {
                let write = if last.stopped { "stop" } else { "announce" };
                let sent = last.sent.since_start().as_secs_f64();
                world.violated(
                    NAME,
                    format!("n{node} has lost the {write} of {peer:?} in swarm {swarm}, sent at {sent:.3}"),
                );
            }
        }
    }
}

/// Returns the acknowledged announce or stop that decides whether a peer is live at the end, if there is one.
fn last_write<'a>(plan: &Plan, faults: &FaultLog, ops: &'a [Op]) -> Option<&'a Op> {
    let last = ops.last().filter(|last| last.acked.is_some() && !has_skewed_stamps(plan, faults, ops));
    let last = last.or_else(|| alive(ops))?;
    let has_expired = !last.stopped && plan.end >= last.sent + GUARANTEED_LIFETIME;
    (last.sent < plan.end && !has_expired && !plan.has_excess_skew(last.sent, plan.end)).then_some(last)
}
