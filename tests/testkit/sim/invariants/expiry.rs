//! Expiry: no peer is returned later than its TTL, plus some slack, after its last announce. A stale reply may contain
//! peers for one more TTL.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::sim::World;
use crate::sim::clients::CLIENT_TIMEOUT;
use crate::sim::oracle::ReturnedPeers;
use crate::sim::plan::{LONGEST_TTL, TTL};

pub const NAME: &str = "expiry";
const SLACK: Duration = Duration::from_secs(4);
/// The restarts whose rounding [`SLACK`] allows for.
const RESTARTS_IN_SLACK: usize = 4;

pub fn check_reply(world: &World, swarm: u32, returned: &ReturnedPeers, stale: bool) {
    let now = world.now();
    let ttl = if world.has_longest_ttl.load(Relaxed) { LONGEST_TTL } else { TTL };
    let deadline = |sent: Uptime| {
        // A record does not age while a stall holds its announce or delta in the network.
        let faults = world.faults.lock();
        // Ages are whole seconds, so each copy from which a starting node loads a record can round its age down.
        let rounding = faults.restarts.iter().filter(|at| **at > sent).count().saturating_sub(RESTARTS_IN_SLACK);
        let lifetime = Duration::from_secs(u64::from(ttl) + rounding as u64) + SLACK + faults.stall_time(sent, now);
        sent + CLIENT_TIMEOUT + if stale { 2 * lifetime } else { lifetime }
    };
    for peer in &returned.0 {
        world.checked(NAME);
        let last = world.oracle.lock().ops.get(&(swarm, *peer)).and_then(|ops| ops.last().copied());
        match last {
            None => world.violated(NAME, format!("{peer:?} was never in swarm {swarm}")),
            Some(op) if now > deadline(op.sent) => {
                world.violated(NAME, format!("{peer:?} of swarm {swarm} was last announced at {:?}", op.sent));
            }
            Some(_) => {}
        }
    }
}
