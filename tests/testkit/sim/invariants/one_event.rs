//! One event: an announce yields at most one event in the whole cluster, however often it was hedged or retried, and
//! an acknowledged announce exactly one, unless the node that received it crashed at once.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::sim::World;

pub const NAME: &str = "one event";
/// Time after a reply in which its event is queued.
const QUEUE_DELAY: Duration = Duration::from_millis(100);

pub fn check_final(world: &World) {
    let mut by_nonce: BTreeMap<u16, usize> = BTreeMap::new();
    for queue in world.event_queues.lock().iter() {
        let mut events = Vec::new();
        queue.swap(&mut events);
        for event in events {
            *by_nonce.entry(event.announce.num_want).or_default() += 1;
        }
    }
    let oracle = world.oracle.lock();
    let faults = world.faults.lock();
    for ((swarm, peer), ops) in &oracle.ops {
        for op in ops.iter().filter(|op| op.sent < world.plan.end) {
            let unqueued = op.sent..=op.ended() + QUEUE_DELAY;
            let crashed = faults.crashes.iter().any(|crash| crash.node == op.node && unqueued.contains(&crash.at));
            let events = by_nonce.get(&op.nonce).copied().unwrap_or_default();
            world.checked(NAME);
            if events > 1 || events == 0 && op.acked.is_some() && !crashed {
                world.violated(NAME, format!("{events} events for {peer:?} of swarm {swarm}: {op:?}"));
            }
        }
    }
}
