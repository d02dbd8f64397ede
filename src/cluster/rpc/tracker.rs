//! Messages of the tracker service, which serves client requests forwarded by other nodes.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::message::{Request, ServiceId};

/// A client request forwarded to a holder of its partition.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum TrackerRequest {
    /// A [packed](super::announces) batch of announces. Yields one or more [`TrackerReply::Announces`].
    Announces(ByteBuf),
    /// Reads the counts of torrents. Yields [`TrackerReply::Counts`].
    Scrape {
        /// Concatenated 20-byte info hashes.
        info_hashes: ByteBuf,
    },
    /// Lists the node's swarms, one page at a time. Yields [`TrackerReply::InfoHashes`].
    InfoHashes {
        /// Selects the IPv6 swarms instead of the IPv4 swarms.
        v6: bool,
        cursor: ListCursor,
    },
}

/// The reply to a [`TrackerRequest`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum TrackerReply {
    /// [Packed](super::announces) replies to some of the announces.
    Announces(ByteBuf),
    /// Seeders, leechers, partial seeds and completed downloads of each info hash, in request order.
    Counts(Vec<[u32; 4]>),
    /// A page of swarms.
    InfoHashes {
        /// Concatenated 20-byte info hashes.
        info_hashes: ByteBuf,
        /// The cursor of the next page; `None` after the last.
        next: Option<ListCursor>,
    },
}

/// A position in the swarms of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ListCursor {
    /// Index of the owner actor.
    pub owner: usize,
    /// The owner's swarms below this position have yet to be listed.
    pub end: usize,
}

impl ListCursor {
    /// The cursor of the first page.
    pub const START: Self = Self { owner: 0, end: usize::MAX };
}

impl Request for TrackerRequest {
    const SERVICE: ServiceId = ServiceId::TRACKER;
    type Reply = TrackerReply;
}
