//! Fencing: a node rejects requests addressed to another incarnation.

use crate::sim::World;
use crate::sim::plan::name;

pub const NAME: &str = "fencing";

/// Checks a reply. `misaddressed` requests are rare, because the handshake normally rejects their connection.
pub fn check(world: &World, node: usize, misaddressed: bool, refused: bool) {
    world.checked(NAME);
    if misaddressed && !refused {
        world.violated(NAME, format!("{} served a request for another incarnation", name(node)));
    }
}
