//! Gossip-based membership and failure detection.

pub mod advertised;
mod conflict;
pub mod events;
mod gossip;
pub(crate) mod member;
pub mod pause_guard;
mod revocations;
mod service;
pub mod view;

pub use advertised::NodeDescriptor;
pub use conflict::{Conflict, Difference, Disagreement};
pub use gossip::{Gossip, Sightings};
pub use member::{Closure, Member, Members, NodeId, PartitionSet, Region, Terms};
pub use service::{Membership, MembershipConfig, MembershipStatus, PHI_THRESHOLD, Remembered, Seed};
