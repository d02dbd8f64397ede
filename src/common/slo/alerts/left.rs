//! Which nodes are away on purpose.

/// For each node: 1 if it has announced that it leaves, else 0. Gossip forgets a node after 15 minutes, so the last value counts
/// for up to three hours. That of a node which cannot be scraped does not: it may be out of date for good.
pub const LEFT: &str =
    "max by (node) (last_over_time(tidings_cluster_node_leaving[3h]) and on (job, instance) up == 1)";
