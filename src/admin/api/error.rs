//! Errors of the handlers that read and change cluster metadata.

use axum::http::StatusCode;
use axum::response::Response;
use tidings_accounting::StorageError;
use tidings_api::{InvalidNote, MAX_ACL_PAGE, MAX_PRIVATE_BATCH, UnknownAcl};
use tidings_tracker::frontend::http::ShareError;
use tidings_tracker::metadata::MetadataError;
use tidings_tracker::private::{HandoverError, ManageError};
use tidings_tracker::tables::PlanError;
use tidings_tracker::tables::acl::AclError;

use crate::admin::response::problem;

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
    #[error(
        "invalid query: expected after=NEXT from the previous page, or limit=N with N from 1 to {MAX_PRIVATE_BATCH}"
    )]
    Page,
    #[error(
        "invalid request body at line {0}, column {1}: expected the fields of UsersRequest in /api/v1/openapi.json"
    )]
    Users(usize, usize),
    #[error("invalid token ID: expected the token's jti claim, not the token itself")]
    TokenId,
    #[error("this node has yet to fetch announces from the others, so its totals are incomplete")]
    CatchingUp,
    #[error("this node does not have all users, torrents and totals; `tidings status` says why")]
    Loading,
    #[error("this node is revoked, so it gets no changes from the others and they get none from it; use another")]
    Revoked,
    #[error("invalid query: expected cursor=NEXT from the previous part")]
    Cursor,
    #[error(transparent)]
    Handover(#[from] HandoverError),
    #[error("the cluster has no such node")]
    UnknownMember,
    #[error("{0} is running; to take it out of the cluster, run `tidings cluster leave` on it")]
    MemberRunning(String),
    #[error("{0} was running within the last minute, but is not admitted; `tidings status` shows why")]
    MemberRejected(String),
    #[error(transparent)]
    Manage(#[from] ManageError),
    #[error(transparent)]
    Accounting(#[from] StorageError),
}

impl ApiError {
    pub(super) fn response(&self) -> Response {
        problem(self.status(), &self.to_string())
    }

    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::UnknownAcl(_)
            | Self::UnknownMember
            | Self::Manage(ManageError::UnknownUser | ManageError::UnknownTorrent) => StatusCode::NOT_FOUND,
            Self::Manage(
                ManageError::IdTaken(_)
                | ManageError::TorrentIdTaken(_)
                | ManageError::DisabledUser
                | ManageError::NameTaken(_)
                | ManageError::AmbiguousName(..)
                | ManageError::PasskeyTaken(_)
                | ManageError::PasskeyDiffers(_)
                | ManageError::Withdrawn(_)
                | ManageError::ManagedBySite,
            ) => StatusCode::CONFLICT,
            Self::CatchingUp
            | Self::Loading
            | Self::Revoked
            | Self::Handover(HandoverError::Pending)
            | Self::Accounting(_)
            | Self::Manage(ManageError::Signing(_)) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Plan(PlanError::QuotaExceeded)
            | Self::MemberRunning(_)
            | Self::MemberRejected(_)
            | Self::Handover(HandoverError::Alone) => StatusCode::CONFLICT,
            Self::Metadata(error)
            | Self::Manage(ManageError::Metadata(error))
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
