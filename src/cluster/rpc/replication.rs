//! Messages of the replication service: deltas and anti-entropy.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_swarm::Partition;

use super::message::{Request, ServiceId};
use super::pull::{PullReply, PullRequest};
use crate::NodeId;

/// An upper bound for a window in a request and its checksum in the reply.
const DIGEST_BYTES_PER_WINDOW: usize = 64;

/// A request from a holder of a partition.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum ReplicationRequest {
    /// The sender has dropped deltas, so the receiver should compare all partitions that both hold. Yields
    /// [`ReplicationReply::Done`].
    Compare,
    /// Changed records. Yields [`ReplicationReply::Done`] once they are merged.
    Deltas {
        /// The records come from another region or a stand-in, and must be forwarded within this region.
        forward: bool,
        /// Seconds spent in the sender's queue, which the receiver adds to the age of each record.
        waited: u32,
        /// Packed records, grouped by swarm.
        records: ByteBuf,
    },
    /// One step of anti-entropy or handoff. Yields [`ReplicationReply::Pull`].
    Pull(Partition, PullRequest),
    /// Records from a handover or the event stream, which the receiver merges and replicates like its own changes. Yields
    /// [`ReplicationReply::Replayed`].
    Replay {
        /// Only count the changes.
        dry_run: bool,
        /// Packed records, grouped by swarm.
        records: ByteBuf,
    },
    /// Fresh changes for a slow replica in the same region, which the receiver delivers as its stand-in. Yields
    /// [`ReplicationReply::Done`] once they are queued.
    Hint {
        /// The replica.
        target: NodeId,
        /// Packed records, grouped by swarm.
        records: ByteBuf,
    },
}

/// The reply to a [`ReplicationRequest`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum ReplicationReply {
    Done,
    Pull {
        reply: PullReply,
        /// The source has a backlog of deltas for the puller.
        backlogged: bool,
    },
    /// Numbers of records by result.
    Replayed {
        kept: u64,
        changed: u64,
        expired: u64,
        rejected: u64,
    },
}

impl Request for ReplicationRequest {
    const SERVICE: ServiceId = ServiceId::REPLICATION;
    type Reply = ReplicationReply;

    fn size_hint(&self) -> usize {
        match self {
            Self::Deltas { records, .. } | Self::Replay { records, .. } | Self::Hint { records, .. } => records.len(),
            // Most comparisons end here, and must not open a connection each.
            Self::Pull(_, PullRequest::Digest(windows)) => windows.len() * DIGEST_BYTES_PER_WINDOW,
            // Any other step of a pull may have a large reply.
            _ => 100_000,
        }
    }

    /// A revoked node gets no more data, but may still deliver changes that it has acknowledged to clients.
    fn is_allowed_after_revocation(&self) -> bool {
        matches!(self, Self::Deltas { .. })
    }
}
