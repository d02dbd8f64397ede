//! Partition owner actors, their messages, handles and supervisor.

mod actor;
mod backlog;
mod clock_history;
mod handle;
mod message;
mod metrics;
mod partitions;
mod reply;
mod supervisor;
mod sweep;
#[cfg(test)]
mod tests;
mod torrent_count;

pub(crate) use actor::OwnerContext;
#[cfg(test)]
pub(crate) use handle::OwnerStatus;
pub(crate) use handle::{Overloaded, OwnerHandle};
pub use handle::{OwnerIndex, Owners};
pub use message::UdpClient;
pub(crate) use message::{
    AnnounceBatch, AnnounceReplyTo, AnnounceRequest, OwnerMessage, RemoteBatch, TracedReply, summary,
};
pub(crate) use metrics::AnnounceMetrics;
pub use partitions::Partitions;
pub(crate) use reply::{PartialReplies, ReplyData, ReplyWriter};
pub use supervisor::OwnerThread;
pub(crate) use supervisor::{StartOwner, Supervisor, SupervisorArguments};
