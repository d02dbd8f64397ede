//! Fencing: a node rejects requests addressed to another incarnation.

use crate::sim::World;
use crate::sim::plan::name;

pub const NAME: &str = "fencing";

/// Checks the reply to a request that was addressed to another incarnation.
pub fn check(world: &World, node: usize, refused: bool) {
    world.checked(NAME);
    if !refused {
        world.violated(NAME, format!("{} served a request for another incarnation", name(node)));
    }
}
