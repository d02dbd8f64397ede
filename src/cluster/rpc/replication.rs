//! Messages of the replication service: deltas and anti-entropy. The source of a pull keeps no state between requests.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_swarm::{Checksum, Partition, Stamp};

use super::message::{Request, ServiceId};

/// An upper bound for a window in a request and its checksum in the reply.
const DIGEST_BYTES_PER_WINDOW: usize = 64;

/// Number of buckets, equal shares of the swarms of a partition.
pub const BUCKETS: usize = 64;

/// A request from a holder of a partition.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum ReplicationRequest {
    /// The sender has dropped deltas, so the receiver should compare all partitions that both hold. Yields
    /// [`ReplicationReply::Done`].
    Compare,
    /// Changed records. Yields [`ReplicationReply::Done`] once they are merged.
    Deltas {
        /// The records come from another region, and must be forwarded within this region.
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
            Self::Deltas { records, .. } | Self::Replay { records, .. } => records.len(),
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

/// The half-open range `from..to` of stamp times, in milliseconds of the hybrid logical clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub struct Window {
    pub from: u64,
    pub to: u64,
}

impl Window {
    /// The window that contains every stamp.
    pub const ALL: Self = Self { from: 0, to: u64::MAX };

    /// Returns whether the time of `stamp` is in this window.
    pub fn contains(self, stamp: Stamp) -> bool {
        (self.from..self.to).contains(&stamp.time().millis())
    }
}

// The length has a shorter encoding than the end.
impl From<[u64; 2]> for Window {
    fn from([from, length]: [u64; 2]) -> Self {
        Self { from, to: from.saturating_add(length) }
    }
}

impl From<Window> for [u64; 2] {
    fn from(Window { from, to }: Window) -> Self {
        [from, to.saturating_sub(from)]
    }
}

/// A subset of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Selection {
    /// Bit mask of the selected [`BUCKETS`].
    pub buckets: u64,
    /// Stamps of the selected records: ascending and disjoint.
    pub windows: Vec<Window>,
    /// If set, also selects the completed counts, and the completed peers in this window. Completed peers outside it
    /// accompany their count. The puller would otherwise count them again when their deltas arrive.
    pub completed: Option<Window>,
}

impl Selection {
    /// Selects a whole partition.
    pub fn all() -> Self {
        Self { buckets: u64::MAX, windows: vec![Window::ALL], completed: Some(Window::ALL) }
    }

    /// Returns whether `stamp` is selected.
    pub fn contains(&self, stamp: Stamp) -> bool {
        let at = self.windows.partition_point(|window| window.to <= stamp.time().millis());
        self.windows.get(at).is_some_and(|window| window.contains(stamp))
            || stamp.counted() && self.completed.is_some_and(|window| window.contains(stamp))
    }
}

/// A request to the source of a pull.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum PullRequest {
    /// Reads the checksums of ascending, disjoint windows. Yields [`PullReply::Digest`].
    Digest(Vec<Window>),
    /// Reads a page of records. Yields [`PullReply::Chunk`].
    Fetch {
        selection: Selection,
        /// Empty in the first request, then `next` of the previous chunk.
        cursor: ByteBuf,
    },
    /// Reads the records that the puller lacks. Yields [`PullReply::Difference`] or [`PullReply::SketchTooSmall`].
    Reconcile {
        selection: Selection,
        /// Seed of the fingerprints.
        salt: u64,
        /// An invertible Bloom lookup table of the puller's fingerprints.
        sketch: ByteBuf,
    },
}

/// The reply to a [`PullRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum PullReply {
    Digest {
        /// One checksum per requested window.
        records: Vec<Checksum>,
        completed: Checksum,
    },
    Chunk {
        /// Packed records, grouped by swarm.
        records: ByteBuf,
        /// Cursor of the next chunk; empty after the last one.
        next: ByteBuf,
    },
    Difference {
        /// Packed records, grouped by swarm.
        records: ByteBuf,
        /// Number of records and counts that only the puller has.
        surplus: u32,
    },
    SketchTooSmall {
        /// Estimated size of the symmetric difference.
        estimate: u32,
    },
}
