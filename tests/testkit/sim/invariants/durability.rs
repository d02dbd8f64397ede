//! Durability: every acknowledged announce is returned to other peers until it expires, even if one node crashes.
//!
//! Each reply must contain the peers of its own region, unless the region has had a network fault or more than one
//! crash since 25 s before their last announce, or a crash before the announce was replicated.
//! A reply may lack an announce that is still being replicated, but only during a sickness or if one of the two took a
//! detour, as it may then come from another holder.
//!
//! After the end of the run, each reply must contain the peers of all regions that [survive](super::survival).
//!
//! A replica's record may lag the peer by a quarter of the TTL (`Record::renewal_due`), so the guarantee lasts for
//! three quarters of the TTL.

use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::sim::World;
use crate::sim::faults::FaultLog;
use crate::sim::oracle::{Key, Op, ReturnedPeers, Route, alive};
use crate::sim::plan::{Profile, TTL};

pub const NAME: &str = "durability";
/// Time after its last announce for which a peer must be in all copies.
pub(super) const GUARANTEED_LIFETIME: Duration = Duration::from_secs(TTL as u64 * 3 / 4 - 3);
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
        let has_survived = !last.is_excused && !world.plan.has_excess_skew(last.sent, now);
        if !(here || ended && last.sent < world.plan.end && has_survived) {
            continue;
        }
        world.checked(NAME);
        if !returned.0.contains(peer) {
            missing.push(format!("{peer:?} of {:.3}", last.sent.since_start().as_secs_f64()));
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
fn is_under_way(world: &World, faults: &FaultLog, last: &Op, acked: Uptime, request: &Op) -> bool {
    let plan = &world.plan;
    let may_differ = !faults.sick_delay(acked).is_zero()
        || last.route == Route::Detour
        // The holders change.
        || plan.profile == Profile::Rolling
        || request.route == Route::Detour;
    may_differ && request.sent < faults.replicated(last.region, acked)
}

/// Returns whether faults beyond a single tolerated crash may currently hide this announce.
fn disrupted(world: &World, faults: &FaultLog, last: &Op, acked: Uptime, now: Uptime) -> bool {
    let plan = &world.plan;
    faults.net(last.region, last.sent, now)
        || plan.has_excess_skew(last.sent, now)
        // Its queues overflow throughout the run.
        || plan.profile == Profile::Overflow
        // Every node that has it may be stopped.
        || plan.profile.may_stop_all()
        || faults.crashed(last.region, last.sent.saturating_sub(REFILL_PERIOD), now) > 1
        // A crash may have erased it before it was replicated.
        || faults.crashed(last.region, last.sent, faults.replicated(last.region, acked)) > 0
}
