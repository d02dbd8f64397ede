//! The messages between nodes.
//!
//! Every message is a MessagePack map or array made by `rmp-serde`, so that a newer node can add fields that an older one
//! does not know. Lists of announces, replies and records, of which there are thousands a second, are packed into byte
//! strings: their layouts belong to the protocol version that both sides have agreed on.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_swarm::Partition;

/// A request to another node.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum Request {
    /// Announces for partitions that the receiver holds, packed (see [`announces`](super::announces)). Answered by one or more
    /// [`Reply::Announces`], each for some of them.
    Announces(ByteBuf),
    /// Asks for the counts of some swarms, by their info hashes of 20 bytes, one after the other. Answered by
    /// [`Reply::Counts`].
    Scrape {
        /// IPv6 instead of IPv4.
        v6: bool,
        info_hashes: ByteBuf,
    },
    /// The sender has dropped deltas for the receiver, which should compare all partitions that both hold. Answered by
    /// [`Reply::Done`].
    Compare,
    /// Records that have changed, packed and grouped by swarm. Answered by [`Reply::Done`] once they are merged.
    Deltas {
        /// They come from another region and must be forwarded within this one.
        forward: bool,
        /// Seconds they waited after they were packed; the receiver adds them to their ages.
        waited: u32,
        /// Packed records, grouped by swarm.
        pieces: ByteBuf,
    },
    /// The digest of a partition. Answered by [`Reply::Digest`].
    Digest {
        partition: Partition,
        /// Counts only records with stamps from this time on, in milliseconds of the hybrid logical clock…
        from: u64,
        /// …and before this time.
        to: u64,
    },
    /// Some of the records of a partition. Answered by [`Reply::Chunk`].
    Fetch {
        partition: Partition,
        /// A bit for each bucket that is wanted.
        buckets: u64,
        /// Empty at first, then [`Reply::Chunk::next`] of the last chunk.
        cursor: ByteBuf,
    },
    /// Asks for a report for the cluster's operators. Answered by [`Reply::Report`]. A node that does not know this
    /// request, or its topic, refuses it as malformed, like anything that it cannot read.
    Report(Topic),
    /// The digest of the sender's shared lists, which have changed: a sum over the changes that make them up. Answered
    /// by [`Reply::Done`]. A receiver whose sum differs asks for the changes that it lacks.
    ListDigest(u64),
    /// Asks which changes make up the shared lists. Answered by [`Reply::ListChanges`].
    ListChanges,
    /// Asks for the change with this id of 16 bytes. Answered by [`Reply::ListChange`].
    ListChange(ByteBuf),
}

/// What a report is about.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Topic {
    /// The node: its state, load, partitions and links.
    Node,
    /// Its recent events.
    Events,
    /// Its last traces, the newest first.
    Traces {
        /// Slow ones; with `failed`, both.
        slow: bool,
        failed: bool,
        /// The most that are wanted.
        limit: u16,
    },
    /// What it has of the traces with these ids; it looks for the first 32 only.
    Spans(Vec<[u8; 16]>),
    /// The swarms with the most announces.
    Swarms,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum Reply {
    /// Replies to some announces, packed (see [`announces`](super::announces)).
    Announces(ByteBuf),
    /// Counts in the order of the info hashes: seeders, leechers, partial seeds, completed.
    Counts(Vec<[u32; 4]>),
    /// The request was carried out.
    Done,
    /// A sum over the records of each bucket, of which there are [`BUCKETS`].
    Digest(Vec<u64>),
    /// Records of swarms, and the cursor of the next chunk; empty at the end.
    Chunk {
        /// Packed records, grouped by swarm.
        pieces: ByteBuf,
        next: ByteBuf,
    },
    Refused(Refusal),
    /// A MessagePack map of at most [`MAX_REPORT`] bytes. Its fields are defined by the code that makes and reads reports.
    Report(ByteBuf),
    /// Ids of 16 bytes, one after the other.
    ListChanges(ByteBuf),
    /// A MessagePack map, see [`ChangeLog`](tidings_node::access::shared::ChangeLog).
    ListChange(ByteBuf),
}

/// The longest report, in bytes.
pub const MAX_REPORT: usize = 1 << 20;

/// Buckets of a partition's digest.
pub const BUCKETS: usize = 64;

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Deserialize, Serialize)]
pub enum Refusal {
    /// It was addressed to an earlier or later incarnation of this node.
    #[error("the request was for another incarnation of the node")]
    Incarnation,
    /// The receiver does not hold the partition.
    #[error("the node does not hold the partition")]
    NotHeld,
    /// The receiver has too much to do.
    #[error("the node is overloaded")]
    Overloaded,
    /// The receiver could not read it.
    #[error("the node could not read the request")]
    Malformed,
}

/// How a node introduces itself when a link opens.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Hello {
    pub cluster: String,
    pub node: String,
    pub region: String,
    pub incarnation: u64,
    /// The lowest and highest supported version of this protocol.
    pub versions: [u16; 2],
    pub partitions: u16,
    /// Replicas in each region.
    pub replicas: u8,
    /// The lifetime of a peer, in seconds.
    pub peer_ttl: u16,
    /// A fingerprint of the key that places info hashes.
    pub secret: u64,
}
