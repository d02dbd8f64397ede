//! Single hop: a node forwards only announces that it received directly from clients. Announces are tracked by nonce.

use tidings_cluster::rpc::announces;

use crate::sim::World;

pub const NAME: &str = "single hop";

/// Checks an outgoing batch of announces.
pub fn check(world: &World, node: usize, packed: &[u8]) {
    let Ok(announces) = announces::announces(packed) else {
        return world.violated(NAME, format!("n{node} sent a malformed announce batch"));
    };
    for announces::Forwarded { announce, .. } in announces {
        world.checked(NAME);
        let own = world.nodes.lock().get(&node).is_some_and(|node| node.nonces.contains(&announce.num_want));
        if !own {
            world.violated(
                NAME,
                format!("n{node} forwarded announce {}, which it did not receive from a client", announce.num_want),
            );
        }
    }
}
