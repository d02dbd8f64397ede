//! Availability: a running node responds to every request within 600 ms, even while other nodes fail, and a client
//! that tries all nodes of its region gets a response if any of them is running.

use std::time::Duration;

use crate::sim::World;
use crate::sim::clients::CLIENT_TIMEOUT;
use crate::sim::plan::{Profile, name};

pub const NAME: &str = "availability";
/// Twice `cluster.request_timeout`, plus local processing and two simulation steps.
const MAX_LATENCY: Duration = Duration::from_millis(600 + 40);
/// Time after a pause during which a node may drop announces as possibly outdated, plus rounding to simulation steps.
const RESUME_WINDOW: Duration = Duration::from_millis(1_000 + 60);

/// Checks a node's response. `shed` is set if the node shed load while it handled the request.
pub fn check_response(world: &World, node: usize, start_time: Duration, ok: bool, shed: bool) {
    world.checked(NAME);
    let took = world.now().saturating_sub(start_time);
    // Only bursts can legitimately exceed `limits.max_in_flight`.
    let may_reject = shed && world.plan.profile == Profile::Bursts;
    if !ok && !may_reject {
        world.violated(NAME, format!("{} rejected a request", name(node)));
    } else if took > MAX_LATENCY {
        world.violated(NAME, format!("{} took {took:?} to respond", name(node)));
    }
}

/// Checks an announce that failed on every node. `timeouts` has the node and send time of each attempt that timed out.
///
/// A timeout is acceptable only if that node was down or stalled during the attempt.
pub fn check_timeouts(world: &World, region: usize, timeouts: &[(usize, Duration)]) {
    for &(node, sent) in timeouts {
        let serving = world.nodes.lock()[&node].serving.is_some_and(|since| since <= sent);
        let stalled = world.faults.lock().stalled(node, sent.saturating_sub(RESUME_WINDOW), sent + CLIENT_TIMEOUT);
        if serving && !stalled {
            world.violated(NAME, format!("no node of region {region} responded, although {} is up", name(node)));
        }
    }
}

/// Checks that the final reads completed.
pub fn check_final(world: &World) {
    if world.plan.profile != Profile::Steady && world.oracle.lock().final_reads_done < world.plan.regions {
        world.violated(NAME, "the final reads did not complete");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::faults::Stall;
    use crate::sim::plan::Plan;

    #[test]
    fn stall_exempts_only_affected_attempts() {
        let secs = Duration::from_secs;
        for (node, sent, exempt) in [(0, 22, true), (0, 19, true), (0, 18, false), (0, 30, false), (1, 22, false)] {
            let world = World::new(Plan::of(0, Profile::Overflow));
            world.nodes.lock().values_mut().for_each(|node| node.serving = Some(Duration::ZERO));
            world.faults.lock().stalls.push(Stall { node: 0, from: secs(20), until: secs(25) });
            check_timeouts(&world, 0, &[(node, secs(sent))]);
            assert_eq!(world.violations().is_empty(), exempt, "n{node} at {sent} s");
        }
    }
}
