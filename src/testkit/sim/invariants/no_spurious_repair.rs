//! No spurious repair: complete copies compare equal, regardless of how many new peers arrive. Checked in fault-free
//! runs in which no existing record changes.
//!
//! **Known not to hold otherwise.** The digest window excludes records younger than three seconds, but not completed
//! counts or records that an in-flight delta will replace. A bucket that changes ten times a second is therefore
//! fetched at every comparison, which wastes bandwidth but does not affect correctness.

use std::sync::atomic::Ordering::Relaxed;

use crate::sim::World;
use crate::sim::plan::Profile;

pub const NAME: &str = "no spurious repair";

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
