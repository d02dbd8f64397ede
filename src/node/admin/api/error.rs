//! Errors of the handlers that read and change cluster metadata.

use axum::http::StatusCode;
use tidings_api::{InvalidNote, MAX_ACL_PAGE, UnknownAcl};

use crate::frontend::http::ShareError;
use crate::metadata::MetadataError;
use crate::tables::PlanError;
use crate::tables::acl::AclError;

/// A failed admin API request. The message becomes the `detail` of the response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    #[error(transparent)]
    UnknownAcl(#[from] UnknownAcl),
    #[error(transparent)]
    Acl(#[from] AclError),
    #[error("invalid request body: {0}")]
    Body(#[from] serde_json::Error),
    #[error(transparent)]
    Note(#[from] InvalidNote),
    #[error("state_digest must be empty or 64 lowercase hexadecimal digits")]
    Digest,
    #[error("invalid query: expected after=ENTRY or limit=N with N from 1 to {MAX_ACL_PAGE}")]
    Query,
    #[error("emergency mode can last at most a day (86400 seconds)")]
    EmergencyTooLong,
    #[error(transparent)]
    Certificate(#[from] ShareError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl ApiError {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::UnknownAcl(_) => StatusCode::NOT_FOUND,
            Self::Plan(PlanError::QuotaExceeded) => StatusCode::CONFLICT,
            Self::Metadata(error)
            | Self::Acl(AclError::Metadata(error))
            | Self::Certificate(ShareError::Metadata(error))
            | Self::Plan(PlanError::Metadata(error)) => match error {
                MetadataError::ChangeTooLarge | MetadataError::Malformed => StatusCode::BAD_REQUEST,
                MetadataError::TableFull { .. }
                | MetadataError::ReplacementTooLarge { .. }
                | MetadataError::ReplacementSuperseded => StatusCode::CONFLICT,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            },
            _ => StatusCode::BAD_REQUEST,
        }
    }
}
