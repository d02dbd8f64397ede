//! Partition storage: owner actors, replication, anti-entropy, handoff and snapshots.

pub mod anti_entropy;
mod manager;
pub mod merge;
mod owner;
pub mod record_codec;
mod replication;
pub(crate) mod serving;
pub mod snapshot;
#[cfg(test)]
mod testing;

pub use manager::{Gossip, SharedStatus};
pub(crate) use manager::{MANAGER_TICK_INTERVAL, ManagerArguments, ManagerMessage, PartitionManager};
pub(crate) use owner::{
    AnnounceBatch, AnnounceMetrics, AnnounceReplyTo, AnnounceRequest, Overloaded, OwnerContext, OwnerHandle,
    OwnerMessage, PartialReplies, RemoteBatch, ReplyData, ReplyWriter, StartOwner, Supervisor, SupervisorArguments,
    TracedReply, summary,
};
pub use owner::{OwnerIndex, OwnerThread, Owners, Partitions, UdpClient};
pub use replication::SharedRoutes;
pub(crate) use replication::{Replication, Route, Routes};

#[cfg(test)]
pub(crate) use self::{
    owner::OwnerStatus,
    replication::{DeltaQueue, RemoteHandle},
};
