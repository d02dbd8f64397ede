//! Resources used by the edge agents: the shared certificate, change plans and PoP reports.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The HTTPS certificate served by nodes with `tls.shared`. All fields are empty or 0 if there is none.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct CertificateReport {
    /// Subject alternative names.
    pub names: Vec<String>,
    /// Start of the validity period.
    pub not_before_unix_seconds: i64,
    /// End of the validity period.
    pub not_after_unix_seconds: i64,
    /// The leaf certificate in PEM format.
    pub certificate: String,
}

/// Body of `POST /api/v1/certificate`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateRequest {
    /// Certificate chain in PEM format, leaf first.
    pub chain: String,
    /// Private key of the leaf certificate in PEM format.
    pub key: String,
    /// Author of the change: 1 to 64 characters, without control characters.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Reason for the change: 1 to 256 characters, without control characters.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
}

/// Response of `/api/v1/plans`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct PlansReport {
    /// Published change plans, in the same order on all nodes.
    pub plans: Vec<PublishedPlan>,
}

/// A change plan as stored by the cluster.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct PublishedPlan {
    /// Time of publication.
    pub time_unix_millis: u64,
    /// Author given in the request.
    pub author: String,
    /// The serialized plan, which is opaque to nodes.
    pub text: String,
}

/// Body of `POST /api/v1/plans`. Publishing is idempotent.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    /// The serialized plan: a single line of at most 16 KiB.
    #[schema(min_length = 1, max_length = 16384, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub text: String,
    /// Author of the change: 1 to 64 characters, without control characters.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Reason for the change: 1 to 256 characters, without control characters.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
}

/// State of a PoP, as reported by its edge agent (`tidings-edge run`).
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[schema(as = SiteReport)]
pub struct PopReport {
    /// Hex digest of the last desired state that the PoP applied; empty if unknown.
    #[schema(pattern = "^([0-9a-f]{64})?$")]
    pub state_digest: String,
    /// Whether the PoP's clients are steered to other PoPs.
    #[serde(default)]
    pub depreferenced: bool,
}
