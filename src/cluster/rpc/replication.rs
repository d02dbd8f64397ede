//! Messages of the replication service: deltas and anti-entropy.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_swarm::Partition;

use super::message::{Request, ServiceId};

/// Number of buckets in a partition digest.
pub const BUCKETS: usize = 64;

/// A request from another holder of a partition.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum ReplicationRequest {
    /// The sender has dropped deltas, so the receiver should compare all partitions that both hold. Yields
    /// [`ReplicationReply::Done`].
    Compare,
    /// Changed records. Yields [`ReplicationReply::Done`] once they are merged.
    Deltas {
        /// The records come from another region and must be forwarded within this one.
        forward: bool,
        /// Seconds spent in the sender's queue, which the receiver adds to the age of each record.
        waited: u32,
        /// Packed records, grouped by swarm.
        records: ByteBuf,
    },
    /// Computes the digest of the records in a time window. Yields [`ReplicationReply::Digest`].
    Digest {
        partition: Partition,
        /// Inclusive start of the window, in milliseconds of the hybrid logical clock.
        from: u64,
        /// Exclusive end of the window, in milliseconds of the hybrid logical clock.
        to: u64,
    },
    /// Reads a page of records. Yields [`ReplicationReply::Chunk`].
    Fetch {
        partition: Partition,
        /// Bit mask of the requested buckets.
        buckets: u64,
        /// Empty in the first request, then `next` of the previous chunk.
        cursor: ByteBuf,
    },
}

/// The reply to a [`ReplicationRequest`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum ReplicationReply {
    Done,
    /// One checksum for each of the [`BUCKETS`].
    Digest(Vec<u64>),
    Chunk {
        /// Packed records, grouped by swarm.
        records: ByteBuf,
        /// Cursor of the next chunk; empty after the last one.
        next: ByteBuf,
    },
}

impl Request for ReplicationRequest {
    const SERVICE: ServiceId = ServiceId(2);
    type Reply = ReplicationReply;

    /// A revoked node gets no more data, but may still deliver changes that it has acknowledged to clients.
    fn is_allowed_after_revocation(&self) -> bool {
        matches!(self, Self::Deltas { .. })
    }
}
