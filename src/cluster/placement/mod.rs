//! Partition placement: [`StableMembership`] debounces the member list, [`Placement`] assigns partitions to those
//! members, and [`RoutingTable`] routes requests to live holders.

mod ring;
mod routing_table;
mod stability;

pub use ring::Placement;
pub use routing_table::{NodeIndex, RoutingTable, TableNode};
pub use stability::{StableMember, StableMembers, StableMembership};
