//! Error responses.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of every error response under `/api/v1` (RFC 9457, `application/problem+json`).
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Problem {
    /// Always `about:blank`: the status code identifies the kind of problem.
    #[serde(rename = "type")]
    pub kind: String,
    /// Reason phrase of the status code.
    pub title: String,
    /// HTTP status code.
    pub status: u16,
    /// Human-readable explanation.
    pub detail: String,
}
