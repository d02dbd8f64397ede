//! Partition storage: owner actors, replication, anti-entropy, handoff and snapshots.

mod announce_clock;
pub mod anti_entropy;
#[cfg(test)]
mod frozen;
mod manager;
pub mod merge;
mod owner;
pub mod record_codec;
mod replication;
pub(crate) mod serving;
pub mod snapshot;
#[cfg(test)]
mod testing;
mod unconfirmed;

pub use announce_clock::AnnounceClock;
pub(crate) use announce_clock::{TOLERATED_WAIT, backdate};
pub use manager::{
    ClusterState, KnownMember, Liveness, MANAGER_TICK_INTERVAL, ManagerArguments, ManagerMessage, PartitionManager,
    Remainder, SharedStatus,
};
pub(crate) use owner::{
    AnnounceBatch, AnnounceReplyTo, AnnounceRequest, CachedReply, Overloaded, OwnerMessage, PartialReplies, ReplyData,
    ReplyWriter, RoutedReply, map_stores, with_layout,
};
pub use owner::{
    AnnounceSink, AnyRecord, ExportedAnnounce, HiddenSeeder, OwnerContext, OwnerHandle, OwnerIndex, OwnerThread,
    Owners, Partitions, StoredFamily, Supervisor, SupervisorArguments, SupervisorMessage, UdpClient, query,
};
pub use replication::Replication;
pub use replication::queue::QueueStatus;
pub(crate) use replication::{DeltaQueue, routes};

#[cfg(test)]
pub(crate) use self::owner::OwnerStatus;
