//! Types common to all services.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidings_common::identity::Label;

/// Identifies a service on the wire. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceId(pub u8);

impl ServiceId {
    pub const TRACKER: Self = Self(1);
    pub const REPLICATION: Self = Self(2);
    pub const METADATA: Self = Self(3);
    pub const REPORTS: Self = Self(4);
    pub const ACCOUNTING: Self = Self(5);
    pub const UNREGISTERED: Self = Self(6);
    pub const WEBTORRENT: Self = Self(7);

    /// The services of the protocol. No other can be registered, and a test freezes the messages of each.
    pub const ALL: [Self; 7] = [
        Self::TRACKER,
        Self::REPLICATION,
        Self::METADATA,
        Self::REPORTS,
        Self::ACCOUNTING,
        Self::UNREGISTERED,
        Self::WEBTORRENT,
    ];
}

/// Traffic class. Each class has its own connections, so that a handoff delays neither announces nor replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub enum Class {
    /// Requests that a client waits for. Protected by the circuit breaker.
    Request,
    /// Background traffic: pulls, metadata and admin queries.
    Bulk,
    /// The replication stream.
    Deltas,
}

/// The request type of a service, usually an enum with one variant per method.
pub trait Request: Serialize + DeserializeOwned {
    /// The service that handles this type.
    const SERVICE: ServiceId;
    /// The type of partial and final replies.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Estimates the bytes of this request and its reply, for spreading load over parallel connections.
    fn size_hint(&self) -> usize {
        0
    }

    /// Whether to accept this request on a connection whose certificate has been revoked since the handshake.
    fn is_allowed_after_revocation(&self) -> bool {
        false
    }
}

/// The error with which a node rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Deserialize, Serialize, strum::IntoStaticStr)]
// These names are values of the span attribute `error.type`.
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum RejectReason {
    #[error("request addressed to another incarnation of the node")]
    Incarnation,
    /// The receiver does not hold the data, or the sender may not access it.
    #[error("partition not held by the remote node")]
    NotHeld,
    #[error("remote node overloaded")]
    Overloaded,
    /// The request is invalid, or its method is unknown to the receiver.
    #[error("malformed request")]
    Malformed,
    /// The receiver is still starting, or runs a version without the service.
    #[error("service not available on the remote node")]
    UnknownService,
}

/// The identity and cluster settings that a node presents in the link handshake.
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
    /// Fingerprint of the placement key.
    pub secret: u64,
    /// The cluster's identity and mode.
    #[serde(rename = "site")]
    pub label: Label,
}
