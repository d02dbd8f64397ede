//! Durability: every acknowledged announce is returned to other peers until it expires, even if one node crashes.
//!
//! Each reply must contain the peers of its own region, unless the region has had a network fault or more than one
//! crash since 25 s before their last announce, or, with `ack = "owner"`, a crash before the announce was replicated.
//! A reply may lack an announce that is still being replicated, but only during a sickness or if one of the two took a
//! detour, as it may then come from another holder.
//!
//! At the end, all copies in all regions are checked, except for announces that crashes may have erased.
//!
//! A replica's record may lag the peer by a quarter of the TTL (`Record::renewal_due`), so the guarantee lasts for
//! three quarters of the TTL.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_config::Ack;
use tidings_swarm::Role;

use crate::sim::World;
use crate::sim::dump::Dump;
use crate::sim::faults::FaultLog;
use crate::sim::oracle::{Key, Op, ReturnedPeers, Route, alive};
use crate::sim::plan::{Profile, TTL, info_hash};

pub const NAME: &str = "durability";
/// Time after its last announce for which a peer must be in all copies.
const GUARANTEED_LIFETIME: Duration = Duration::from_secs(TTL as u64 * 3 / 4 - 3);
/// Time allowed for a restarted node to pull its partitions.
const REFILL_PERIOD: Duration = Duration::from_secs(25);

/// Checks the reply to `request`, which must list all peers.
pub fn check_reply(world: &World, requester: Key, request: &Op, returned: &ReturnedPeers) {
    let Op { region, sent, .. } = *request;
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    let now = world.now();
    let mut missing = Vec::new();
    let ended = world.plan.end <= sent;
    for (key @ (_, peer), ops) in oracle.ops.iter().filter(|((swarm, _), _)| *swarm == requester.0) {
        let Some(last) = alive(ops).filter(|_| *key != requester) else { continue };
        let Some(acked) = last.acked.filter(|acked| *acked < sent && now < last.sent + GUARANTEED_LIFETIME) else {
            continue;
        };
        let here = last.region == region
            && !disrupted(world, &faults, last, acked, now)
            && !is_under_way(world, &faults, last, acked, request);
        if !(here || ended && last.sent < world.plan.end && !may_be_lost(world, &faults, last, acked)) {
            continue;
        }
        world.checked(NAME);
        if !returned.0.contains(peer) {
            missing.push(format!("{peer:?} of {:.3}", last.sent.as_secs_f64()));
        }
    }
    drop((oracle, faults));
    if !missing.is_empty() {
        world.violated(
            NAME,
            format!("reply to {:?} in swarm {} is missing {}", requester.1, requester.0, missing.join(", ")),
        );
    }
}

/// Returns whether the holder that served `request` may not have received an announce yet.
fn is_under_way(world: &World, faults: &FaultLog, last: &Op, acked: Duration, request: &Op) -> bool {
    let plan = &world.plan;
    // The owner has waited for the only other holder, so a detour of the request changes nothing.
    let is_everywhere = plan.ack == Ack::Replica && plan.replicas == 2;
    let may_differ = !faults.sick_delay(acked).is_zero()
        || last.route == Route::Detour
        || request.route == Route::Detour && !is_everywhere;
    may_differ && request.sent < faults.replicated(last.region, acked)
}

/// Returns whether a crash may have erased an announce before it was replicated.
///
/// In [`Profile::Sick`], one healthy node crashes and another can hold its hints, so `ack = "replica"` leaves no gap.
pub(super) fn may_die_with_node(world: &World, faults: &FaultLog, last: &Op, acked: Duration) -> bool {
    let is_protected = world.plan.profile == Profile::Sick && world.plan.ack == Ack::Replica;
    !is_protected && faults.crashed(last.region, last.sent, faults.replicated(last.region, acked)) > 0
}

/// Returns whether faults beyond a single tolerated crash may currently hide this announce.
fn disrupted(world: &World, faults: &FaultLog, last: &Op, acked: Duration, now: Duration) -> bool {
    let plan = &world.plan;
    // A sick owner reaches no replica in time.
    let may_be_alone =
        plan.ack == Ack::Owner || plan.region_size(last.region) == 1 || !faults.sick_delay(acked).is_zero();
    faults.net(last.region, last.sent, now)
        || plan.has_excess_skew(last.sent, now)
        // Its queues overflow throughout the run.
        || plan.profile == Profile::Overflow
        || faults.crashed(last.region, last.sent.saturating_sub(REFILL_PERIOD), now) > 1
        || may_be_alone && may_die_with_node(world, faults, last, acked)
}

/// Returns whether faults may have erased every copy of this announce.
fn may_be_lost(world: &World, faults: &FaultLog, last: &Op, acked: Duration) -> bool {
    let plan = &world.plan;
    let nodes = plan.region_size(last.region);
    let enough = usize::from(plan.replicas).min(nodes).max(1);
    let before = last.sent.saturating_sub(REFILL_PERIOD);
    plan.has_excess_skew(last.sent, Duration::MAX)
        || faults.crashed(last.region, before, Duration::MAX) >= enough
        || may_die_with_node(world, faults, last, acked)
}

/// Checks that every holder in every region has each live peer.
pub fn check_final(world: &World, dumps: &BTreeMap<usize, Dump>) {
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    let end = world.plan.end;
    for ((swarm, peer), ops) in &oracle.ops {
        let Some(last) = alive(ops) else { continue };
        let Some(acked) = last.acked.filter(|_| last.sent < end && end < last.sent + GUARANTEED_LIFETIME) else {
            continue;
        };
        if may_be_lost(world, &faults, last, acked) {
            continue;
        }
        for (node, dump) in dumps {
            let Some(copy) = dump.held_copy(*swarm) else { continue };
            world.checked(NAME);
            if copy.records.get(&(info_hash(*swarm), *peer)).is_none_or(|held| held.role == Role::Stopped) {
                let sent = last.sent.as_secs_f64();
                world.violated(NAME, format!("n{node} has lost {peer:?} of swarm {swarm}, announced at {sent:.3}"));
            }
        }
    }
}
