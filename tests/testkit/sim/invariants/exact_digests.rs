//! Exact digests: incremental digests always match their records, so a scrub never has to rebuild one.

use std::sync::atomic::Ordering::Relaxed;

use crate::sim::World;

pub const NAME: &str = "exact digests";

/// Reports one violation per rebuild.
pub fn check_final(world: &World) {
    for node in world.nodes.lock().values() {
        let Some(running) = &node.running else { continue };
        world.checked(NAME);
        for _ in 0..running.status.digest_rebuilds.load(Relaxed) {
            world.violated(NAME, format!("{} rebuilt a digest", node.name));
        }
    }
}
