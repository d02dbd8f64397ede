//! Emergency mode: temporary, cluster-wide load shedding.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// State of emergency mode, which raises the announce interval and lowers the rate limits.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct EmergencyReport {
    /// Whether emergency mode is in effect.
    pub active: bool,
    /// Time until emergency mode expires; 0 if inactive.
    pub remaining_seconds: u64,
    /// Author of the last start or stop, if any. A closed or private tracker tells it only to readers with a token.
    pub author: Option<String>,
    /// Reason for the last start or stop, if any. A closed or private tracker tells it only to readers with a token.
    pub reason: Option<String>,
}

/// Body of `POST /api/v1/emergency`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EmergencyRequest {
    /// Duration from now, at most 86,400; 0 stops emergency mode.
    #[schema(maximum = 86400)]
    #[serde(deserialize_with = "crate::duration::whole_seconds")]
    pub duration_seconds: u32,
    /// Author of the change: 1 to 64 characters, without control characters.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Reason for the change: 1 to 256 characters, without control characters.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
}
