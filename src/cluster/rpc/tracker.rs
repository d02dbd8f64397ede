//! Messages of the tracker service, which serves client requests forwarded by other nodes.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::message::{Request, ServiceId};

/// A client request forwarded to a holder of its partition.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum TrackerRequest {
    /// A [packed](super::announces) batch of announces. Yields one or more [`TrackerReply::Announces`].
    Announces(ByteBuf),
    /// Reads the counts of swarms. Yields [`TrackerReply::Counts`].
    Scrape {
        /// Selects the IPv6 swarms instead of the IPv4 swarms.
        v6: bool,
        /// Concatenated 20-byte info hashes.
        info_hashes: ByteBuf,
    },
}

/// The reply to a [`TrackerRequest`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub enum TrackerReply {
    /// [Packed](super::announces) replies to some of the announces.
    Announces(ByteBuf),
    /// Seeders, leechers, partial seeds and completed downloads of each info hash, in request order.
    Counts(Vec<[u32; 4]>),
}

impl Request for TrackerRequest {
    const SERVICE: ServiceId = ServiceId(1);
    type Reply = TrackerReply;
}
