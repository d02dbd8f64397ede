//! Restoring peers from announce events.

use std::fmt;
use std::net::SocketAddr;
use std::ops::AddAssign;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

/// Maximum number of records in a [`ReplayRequest`].
pub const MAX_REPLAY_BATCH: usize = 8000;

/// Content type of a [`ReplayRequest`] as rmp-serde encodes it, which costs a fraction of the CPU time of JSON.
pub const MESSAGE_PACK: &str = "application/vnd.msgpack";

/// Body of `POST /api/v1/replay`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplayRequest {
    /// At most 8,000 records, in any order. May be empty.
    #[schema(max_items = 8000)]
    pub records: Vec<PeerRecord>,
    /// Count the changes without making them.
    #[serde(default)]
    pub dry_run: bool,
}

/// The fields of an announce event that restore its peer.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct PeerRecord {
    /// The torrent.
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{40}$")]
    pub info_hash: Hex<20>,
    /// The peer, as `192.0.2.1:6881` or `[2001:db8::1]:6881`.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// Version and state of the record. The greater stamp wins.
    #[schema(value_type = String, pattern = "^[0-9a-fA-F]{16}$")]
    pub stamp: Hex<8>,
    /// Time of the announce, in milliseconds since the Unix epoch.
    pub time: u64,
    /// The event's region. Only needed if data residency confines the record to it.
    // MessagePack identifies fields by position, so only the last one may be left out.
    #[serde(default)]
    pub region: Option<String>,
    /// The user and client to which the peer belongs. Only in private mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, pattern = "^[0-9a-fA-F]{16}$")]
    pub user_client: Option<Hex<8>>,
}

/// Result of a [`ReplayRequest`].
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ReplayReport {
    /// What happened to the records.
    pub records: ReplayCounts,
    /// The node's region.
    pub region: String,
    /// Current lifetime of a peer. Older events have no effect.
    pub peer_ttl_seconds: u16,
    /// Identifies this run of the node. It changes with every restart.
    pub incarnation: u64,
}

/// Numbers of records by result. Each record is in exactly one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ReplayCounts {
    /// Records that added, updated or removed a peer.
    pub changed: u64,
    /// Records that the cluster already had, or had a newer version of.
    pub unchanged: u64,
    /// Records older than the peer TTL.
    pub expired: u64,
    /// Records that data residency confines to another region.
    pub confined: u64,
    /// Records that a limit on peers or swarms refused.
    pub rejected: u64,
    /// Records with port 0, or stamped more than a minute ahead of the node's clock.
    pub invalid: u64,
}

impl ReplayCounts {
    /// Returns each count with the name of its field.
    pub fn by_result(&self) -> [(&'static str, u64); 6] {
        [
            ("changed", self.changed),
            ("unchanged", self.unchanged),
            ("expired", self.expired),
            ("confined", self.confined),
            ("rejected", self.rejected),
            ("invalid", self.invalid),
        ]
    }
}

impl AddAssign for ReplayCounts {
    fn add_assign(&mut self, other: Self) {
        self.changed += other.changed;
        self.unchanged += other.unchanged;
        self.expired += other.expired;
        self.confined += other.confined;
        self.rejected += other.rejected;
        self.invalid += other.invalid;
    }
}

/// Bytes that serialize as lowercase hexadecimal digits in text formats, without allocating.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hex<const N: usize>(pub [u8; N]);

impl<const N: usize> Serialize for Hex<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(&self.0);
        }
        serializer.serialize_str(const_hex::Buffer::<N>::new().format(&self.0))
    }
}

impl<'de, const N: usize> Deserialize<'de> for Hex<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_str(Self([0; N]))
        } else {
            serde_bytes::deserialize(deserializer).map(Self)
        }
    }
}

impl<const N: usize> Visitor<'_> for Hex<N> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} hexadecimal digits", 2 * N)
    }

    fn visit_str<E: Error>(mut self, text: &str) -> Result<Self, E> {
        // The `hex` crate branches on every digit, which costs more than the rest of an event when the digits are
        // random. `const_hex` does not, but it would skip a leading `0x`.
        if text.len() == 2 * N && const_hex::decode_to_slice(text, &mut self.0).is_ok() {
            Ok(self)
        } else {
            Err(E::custom(format_args!("expected {} hexadecimal digits", 2 * N)))
        }
    }
}
