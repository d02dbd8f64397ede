//! Clustering for Tidings: encrypted [gossip](gossip_transport), [`membership`], partition [`placement`], and [`rpc`] over an
//! authenticated [`link`] to each node.

#![warn(unreachable_pub)]

pub mod gossip_transport;
pub mod key_dir;
pub mod link;
pub mod membership;
pub mod node_verifier;
pub mod placement;
pub mod rpc;
mod version_vector;

pub use gossip_transport::SealedTransport;
pub use key_dir::{KeyDir, KeyDirError};
pub use membership::{
    Conflict, Difference, Disagreement, Member, Members, Membership, MembershipConfig, NodeDescriptor, NodeId,
    PartitionSet, Region,
};
pub use node_verifier::NodeVerifier;
pub use placement::{NodeIndex, Placement, RoutingTable, StableMember, StableMembers, StableMembership, TableNode};
pub use version_vector::VersionVector;

/// Keeps failing seeds in this crate. By default, all crates would share one directory beside them.
#[cfg(test)]
fn proptest_config() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, FileFailurePersistence};
    Config::with_failure_persistence(FileFailurePersistence::SourceParallel("cluster/proptest-regressions"))
}
