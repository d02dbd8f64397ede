//! No spurious repair: complete copies compare equal, regardless of how many new peers arrive. Checked in fault-free
//! runs in which no existing record changes.
//!
//! A change of an existing record makes its old epoch differ while the delta is in flight. If a retransmission delays
//! the delta, a comparison may fetch the record first, which is harmless.

use std::sync::atomic::Ordering::Relaxed;

use tidings_cluster::rpc::{PullRequest, ReplicationRequest, decode};

use crate::sim::World;
use crate::sim::plan::{Profile, WARMUP_END};

pub const NAME: &str = "no spurious repair";

/// Checks an outgoing replication request. A repair that finds nothing is not counted as a mismatch, but costs a scan.
pub fn check_request(world: &World, node: usize, body: &[u8]) {
    if world.plan.profile == Profile::Steady
        && world.now() > WARMUP_END
        && let Ok(ReplicationRequest::Pull(partition, request)) = decode(body)
        && !matches!(request, PullRequest::Digest(_))
    {
        world.violated(NAME, format!("n{node} repairs partition {partition} although nothing was lost"));
    }
}

pub fn check(world: &World) {
    if world.plan.profile != Profile::Steady {
        return;
    }
    let nodes = world.nodes.lock();
    let found = nodes.values().find_map(|node| {
        let status = &node.running.as_ref()?.status;
        if status.comparisons.load(Relaxed) > 0 {
            world.checked(NAME);
        }
        (status.digest_mismatches.load(Relaxed) > 0).then(|| node.name.clone())
    });
    drop(nodes);
    if let Some(node) = found
        && world.violations().iter().all(|before| before.invariant != NAME)
    {
        world.violated(NAME, format!("{node} found a digest mismatch although nothing was lost"));
    }
}
