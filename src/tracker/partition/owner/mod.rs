//! Partition owner actors, their messages, handles and supervisor.

mod actor;
mod deltas;
mod explain;
mod handle;
mod hiding;
mod message;
mod partitions;
pub mod query;
mod reply;
mod supervisor;
mod sweep;
#[cfg(test)]
mod tests;
mod torrent_count;

pub use actor::OwnerContext;
pub(crate) use deltas::{DeltaAck, DeltaBatch};
pub(crate) use handle::Overloaded;
#[cfg(test)]
pub(crate) use handle::OwnerStatus;
pub use handle::{HiddenSeeder, OwnerHandle, OwnerIndex, Owners};
pub use message::UdpClient;
pub(super) use message::Visit;
pub(crate) use message::{AnnounceBatch, AnnounceReplyTo, AnnounceRequest, CachedReply, OwnerMessage, RoutedReply};
pub use partitions::Partitions;
pub(crate) use reply::{PartialReplies, ReplyData, ReplyWriter};
pub use supervisor::{OwnerThread, Supervisor, SupervisorArguments, SupervisorMessage};
