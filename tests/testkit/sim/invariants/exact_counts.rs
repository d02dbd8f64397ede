//! Exact counts: no reply and no copy counts more completions than peers have reported, however often an announce was
//! hedged or retried. At the end every copy counts them all, unless a crash, a restart, a cut or an overflow has
//! lost deltas.
//!
//! A completion that overtakes the replication of its peer's start may be missed, because the holder does not know that
//! the peer was downloading.

use std::collections::BTreeMap;

use tidings_common::clock::Uptime;

use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::faults::FaultLog;
use crate::sim::oracle::{Op, Route, may_be_reordered};
use crate::sim::plan::info_hash;

pub const NAME: &str = "exact counts";
/// Name under which final counts that had a lower bound are counted among the checks.
pub const FINAL_COUNTS: &str = "final counts";

/// Checks the completed count in a reply.
pub fn check_reply(world: &World, swarm: u32, count: u32) {
    if count == 0 {
        return;
    }
    let Some(most) = most(world, swarm) else { return };
    world.checked(NAME);
    if count > most {
        world.violated(NAME, format!("a reply counts {count} completions in swarm {swarm}, of at most {most}"));
    }
}

pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    let is_lossless = is_lossless(world, dumps);
    for swarm in 0..world.plan.swarms {
        let Some(most) = most(world, swarm) else { continue };
        let least = if is_lossless { least(world, swarm) } else { 0 };
        for (node, dump) in dumps {
            let Some(copy) = dump.held_copy(swarm) else { continue };
            let count = copy.completions(&info_hash(swarm));
            world.checked(NAME);
            if least > 0 {
                world.checked(FINAL_COUNTS);
            }
            if !(least..=most).contains(&count) {
                let message = format!("n{node} counts {count} completions in swarm {swarm}, not {least} to {most}");
                world.violated(NAME, message);
            }
        }
    }
}

/// Returns the greatest permitted count; `None` if copies may have rejected flagged records for their stamps.
fn most(world: &World, swarm: u32) -> Option<u32> {
    if world.plan.has_excess_skew(Uptime::ZERO, world.now()) {
        return None;
    }
    Some(world.oracle.lock().peers(swarm).filter(|ops| has_completed(ops)).count() as u32)
}

/// A `completed` can be a peer's first announce, if its region had no node until then. A leecher also completes by
/// announcing as a seeder, with any event.
fn has_completed(ops: &[Op]) -> bool {
    ops[0].completed || (!ops[0].seeder && ops.iter().any(|op| op.seeder))
}

/// Whether every delta has reached every copy, ahead of any repair.
fn is_lossless(world: &World, dumps: &BTreeMap<usize, Dump>) -> bool {
    let faults = world.faults.lock();
    let mut members = dumps.values().flat_map(|dump| &dump.status.members);
    faults.crashes.is_empty()
        && faults.net.is_empty()
        && !world.plan.profile.has_restarts()
        && world.plan.bursts.is_empty()
        && members.all(|member| member.queue.unwrap_or_default().dropped == 0)
}

fn least(world: &World, swarm: u32) -> u32 {
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    let ordered = oracle.peers(swarm).filter(|ops| !may_be_reordered(&world.plan, &faults, ops));
    ordered.filter(|ops| must_count(&faults, ops)).count() as u32
}

/// Whether a holder that knew a peer has acknowledged its completion.
fn must_count(faults: &FaultLog, ops: &[Op]) -> bool {
    let Some(first) = ops.iter().find(|op| op.acked.is_some()) else { return false };
    let reached_holder = |op: &Op| matches!(op.route, Route::Direct | Route::Detour);
    ops.iter().any(|op| op.completed && reached_holder(op) && !first.may_be_unseen_by(op, faults))
}
