//! Cluster-wide access control lists.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Maximum number of entries in an [`AclPage`].
pub const MAX_ACL_PAGE: usize = 50_000;

/// Maximum number of torrents in a list, and on a private tracker.
pub const MAX_TORRENTS: usize = 20_000_000;
/// Maximum number of users of a private tracker.
pub const MAX_USERS: usize = 2_000_000;
/// Maximum size of the body of a request.
pub const MAX_BODY_BYTES: usize = 2 << 20;

/// Name of an access control list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AclName {
    /// Info hashes that are rejected.
    DeniedTorrents,
    /// Info hashes that are served in `allow` mode.
    AllowedTorrents,
    /// Networks whose clients are rejected.
    BlockedNetworks,
    /// Client software that is rejected, by peer id prefix or user agent prefix.
    BlockedClients,
}

/// Error from parsing an [`AclName`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("unknown list; expected denied-torrents, allowed-torrents, blocked-networks or blocked-clients")]
pub struct UnknownAcl;

impl AclName {
    /// All lists, in declaration order.
    pub const ALL: [Self; 4] =
        [Self::DeniedTorrents, Self::AllowedTorrents, Self::BlockedNetworks, Self::BlockedClients];

    /// Returns the maximum number of entries.
    pub const fn limit(self) -> usize {
        match self {
            Self::DeniedTorrents | Self::AllowedTorrents => MAX_TORRENTS,
            Self::BlockedNetworks => 2_000_000,
            Self::BlockedClients => 65_536,
        }
    }

    /// Whether its entries are info hashes.
    pub const fn has_torrents(self) -> bool {
        matches!(self, Self::DeniedTorrents | Self::AllowedTorrents)
    }

    /// Returns the name used in commands, paths and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DeniedTorrents => "denied-torrents",
            Self::AllowedTorrents => "allowed-torrents",
            Self::BlockedNetworks => "blocked-networks",
            Self::BlockedClients => "blocked-clients",
        }
    }
}

impl fmt::Display for AclName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for AclName {
    type Err = UnknownAcl;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|list| list.as_str() == text).ok_or(UnknownAcl)
    }
}

/// Operation on an access control list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AclAction {
    /// Adds the entries.
    Add,
    /// Removes the entries.
    Remove,
    /// Replaces the whole list with the entries.
    Replace,
}

/// Response of `GET /api/v1/acl`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AclReport {
    /// Hex digest, equal on nodes whose metadata tables are in sync.
    pub digest: String,
    /// One summary per list.
    pub lists: Vec<AclSummary>,
    /// Whether `allowed-torrents` has entries, although `acl.mode` is neither `"allow"` on this node nor stored.
    #[serde(default)]
    pub ignores_allow_list: bool,
}

/// Size of an access control list.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AclSummary {
    /// Name of the list.
    pub name: AclName,
    /// Number of entries.
    pub entries: usize,
    /// Number of entries that were removed since the last replacement. The list remembers them until the next one.
    #[serde(default)]
    pub removed: usize,
    /// Number of changes stored on this node. Automatic compaction reduces it.
    pub changes: usize,
}

/// Response of `GET /api/v1/acl/{name}`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AclPage {
    /// Name of the list.
    pub name: AclName,
    /// Up to 50,000 entries, sorted.
    pub entries: Vec<String>,
    /// Whether another page follows. Pass the last entry as `after` to fetch it.
    pub has_more: bool,
    /// The last 100 changes, newest first.
    pub history: Vec<AclChange>,
}

/// Audit record of a change to an access control list.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AclChange {
    /// Time of the change.
    pub time_unix_millis: u64,
    /// Operation that was applied.
    pub action: AclAction,
    /// Number of entries in the change.
    pub entries: usize,
    /// Up to ten of the info hashes that have changed.
    #[serde(default)]
    pub hashes: Vec<String>,
    /// Author given in the request.
    pub author: String,
    /// Reason given in the request.
    pub reason: String,
}

/// Body of `POST /api/v1/acl/{name}`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AclRequest {
    /// Operation to apply.
    pub action: AclAction,
    /// Up to 32,768 entries.
    pub entries: Vec<String>,
    /// Author of the change: 1 to 64 characters, without control characters.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Reason for the change: 1 to 256 characters, without control characters.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
    /// Report the effect without applying the change.
    #[serde(default)]
    pub dry_run: bool,
    /// Continuation token for a replacement that spans several requests: 0 in the first request, then the value from
    /// the previous response. The last request has the action `replace` and all earlier ones `add`. Old entries stay
    /// in the list until the last request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<u64>,
}

/// Response of `POST /api/v1/acl/{name}`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AclResponse {
    /// Name of the list.
    pub name: AclName,
    /// Number of entries added or removed; 0 if the request was a no-op.
    pub changed: usize,
    /// Number of entries after the change.
    pub entries: usize,
    /// Whether the change was only simulated.
    pub dry_run: bool,
    /// Why one of the entries has no effect, as a clause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Continuation token for the next request of a multi-part replacement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<u64>,
}
