//! What a node knows of its cluster: the sealed gossip (`gossip/`), who is a member (`membership/`), and which members
//! are assigned and serve which partition (`placement/`).

pub mod gossip;
pub mod key_dir;
pub mod link;
pub mod membership;
pub mod peer_verifier;
pub mod placement;
pub mod rpc;

pub use gossip::SealedTransport;
pub use key_dir::{KeyDir, KeyDirError};
pub use membership::{
    Conflict, Me, Member, Members, Membership, MembershipConfig, NodeId, PartitionSet, PartitionSetError, Region,
};
pub use peer_verifier::PeerVerifier;
pub use placement::{NodeIndex, Placement, RoutingTable, StableMember, StableMembers, StableMembership, TableNode};
