//! Gossip-based membership and failure detection.

pub mod advertised;
mod conflict;
mod events;
mod groups;
pub(crate) mod member;
pub mod pause_guard;
mod revocations;
mod service;
mod suspicion;
pub mod view;

pub use advertised::NodeDescriptor;
pub use conflict::{Conflict, Difference, Disagreement};
pub use member::{Member, Members, NodeId, PartitionSet, PartitionSetError, Region};
pub use service::{Membership, MembershipConfig, MembershipError, MembershipStatus, Seed};
pub use suspicion::{Level, MAX_SUSPICIONS, Suspicion, Suspicions};
