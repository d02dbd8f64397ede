//! The published schema.

use std::borrow::Cow;
use std::net::SocketAddr;

use memchr::memmem;
use serde::{Deserialize, Serialize};
use tidings_api::{Hex, PeerRecord};
use utoipa::{PartialSchema, ToSchema};

/// The schema version that this crate writes and reads.
pub const VERSION: u32 = 1;

/// An announce that a Tidings node has applied. Readers must ignore unknown fields.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct Event<'a> {
    /// Version of this schema.
    #[schema(minimum = 1, maximum = 1)]
    pub version: u32,
    /// When the announce was applied, in milliseconds since the Unix epoch. Also the Kafka record's timestamp.
    pub time: u64,
    /// The torrent. Also the Kafka record's key.
    #[schema(value_type = String, pattern = "^[0-9a-f]{40}$")]
    pub info_hash: Hex<20>,
    /// Identifies the announce. It stays the same when the event is resent.
    #[schema(value_type = String, pattern = "^[0-9a-f]{32}$")]
    pub id: Hex<16>,
    /// What the client reported.
    #[serde(rename = "type")]
    #[schema(inline)]
    pub kind: EventType,
    /// The peer's role, according to this announce.
    #[schema(inline)]
    pub role: Role,
    /// Pseudonym of the client's IPv4 address or IPv6 /64. It is the same on all nodes, and changes at midnight UTC.
    #[schema(value_type = String, pattern = "^[0-9a-f]{16}$")]
    pub client: Hex<8>,
    /// The address family of the swarm.
    #[serde(borrow)]
    #[schema(value_type = String, pattern = "^ipv[46]$")]
    pub family: Cow<'a, str>,
    /// Seeders in the swarm after the announce.
    pub seeders: u32,
    /// Leechers in the swarm after the announce.
    pub leechers: u32,
    /// Region of the node that received the announce.
    #[serde(borrow)]
    #[schema(value_type = String)]
    pub region: Cow<'a, str>,
    /// The node that received the announce from its client.
    #[serde(borrow)]
    #[schema(value_type = String)]
    pub node: Cow<'a, str>,
    /// Version of the peer's record; the greater one wins. Renewals may repeat it. Absent if the announce was not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, pattern = "^[0-9a-f]{16}$")]
    pub stamp: Option<Hex<8>>,
    /// The peer, as `192.0.2.1:6881` or `[2001:db8::1]:6881`. Only in the recovery form.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub address: Option<SocketAddr>,
    /// The user and client to which the peer belongs. Only in private mode, and in the recovery form.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, pattern = "^[0-9a-f]{16}$")]
    pub user_client: Option<Hex<8>>,
    /// The user's ID. Only in private mode, and absent for invite tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user: Option<u32>,
    /// The client's upload counter, in bytes since it started the torrent. Present with `user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub uploaded: Option<u64>,
    /// The client's download counter, in bytes since it started the torrent. Present with `user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub downloaded: Option<u64>,
    /// Bytes left to download. Present with `user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub left: Option<u64>,
    /// W3C Trace Context, if the announce was sampled. Also a Kafka header.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub traceparent: Option<String>,
}

/// The `event` parameter of an announce (BEP 3). Periodic announces, including `paused` (BEP 21), are `renewed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventType {
    /// The peer has joined the swarm.
    Started,
    /// The peer is still there.
    Renewed,
    /// The peer has finished its download.
    Completed,
    /// The peer has left the swarm.
    Stopped,
}

/// How much of the torrent a peer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Incomplete.
    Leecher,
    /// Incomplete, but not downloading (BEP 21).
    PartialSeed,
    /// Complete.
    Seeder,
}

/// Why bytes are not a usable event.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Not JSON, or a field is missing or invalid.
    #[error("malformed event: {0}")]
    Malformed(#[from] serde_json::Error),
    /// The event has another schema.
    #[error("unknown event version {0}; this program reads version {VERSION}")]
    UnknownVersion(u64),
}

/// Decodes `T`, unless the event has another version, whose fields may differ in any way.
fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8], version_of: impl Fn(&T) -> u32) -> Result<T, DecodeError> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u64,
    }
    // Validating UTF-8 once is faster than for each string.
    let error = match str::from_utf8(bytes).map_err(serde::de::Error::custom).and_then(serde_json::from_str) {
        Ok(event) if version_of(&event) == VERSION => return Ok(event),
        Ok(event) => return Err(DecodeError::UnknownVersion(version_of(&event).into())),
        Err(error) => error,
    };
    match serde_json::from_slice(bytes) {
        Ok(Versioned { version }) if version != u64::from(VERSION) => Err(DecodeError::UnknownVersion(version)),
        _ => Err(error.into()),
    }
}

impl<'a> Event<'a> {
    /// Decodes a line of a file, or the value of a Kafka record.
    ///
    /// # Errors
    /// If it is malformed or has another version.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        decode(bytes, |event: &Self| event.version)
    }
}

/// Decodes only the fields of an event that restore its peer. Returns `None` if it has no address or no stamp.
///
/// # Errors
/// If one of these fields is malformed, or the event has another version.
pub fn decode_record(bytes: &[u8]) -> Result<Option<PeerRecord>, DecodeError> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        version: u32,
        time: u64,
        info_hash: Hex<20>,
        #[serde(borrow)]
        region: Cow<'a, str>,
        stamp: Option<Hex<8>>,
        address: Option<SocketAddr>,
        user_client: Option<Hex<8>>,
    }
    let Fields { time, info_hash, region, stamp, address, user_client, .. } =
        decode(bytes, |it: &Fields<'_>| it.version)?;
    let Some((stamp, address)) = stamp.zip(address) else { return Ok(None) };
    if address.port() == 0 {
        return Err(DecodeError::Malformed(serde::de::Error::custom("the address has port 0")));
    }
    let is_confined = tidings_swarm::Stamp::from_bits(u64::from_be_bytes(stamp.0)).is_region_local();
    Ok(Some(PeerRecord {
        info_hash,
        address,
        user_client,
        stamp,
        time,
        region: is_confined.then(|| region.into_owned()),
    }))
}

/// Returns the `time` of an event without validating the rest.
pub fn time_of(event: &[u8]) -> Option<u64> {
    str::from_utf8(raw_field(event, "\"time\":")?).ok()?.trim().parse().ok()
}

/// Returns the unquoted value after `prefix`, several times faster than a parser. Not for values with escapes.
pub(crate) fn raw_field<'a>(event: &'a [u8], prefix: &str) -> Option<&'a [u8]> {
    let rest = &event[memmem::find(event, prefix.as_bytes())? + prefix.len()..];
    let rest = rest.strip_prefix(b"\"").unwrap_or(rest);
    Some(&rest[..memchr::memchr3(b'"', b',', b'}', rest)?])
}

/// Returns the JSON Schema (draft 2020-12) of an [`Event`].
pub fn json_schema() -> serde_json::Value {
    let mut schema = serde_json::json!(Event::schema());
    // utoipa adds the description of an inlined field as a second schema of type "object", which no string satisfies.
    for field in ["type", "role"] {
        schema["properties"][field] = schema["properties"][field]["allOf"][0].take();
    }
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = format!("Tidings announce event, version {VERSION}").into();
    schema
}
