//! Errors of the handlers, and their status codes.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tidings_api::{InvalidChangeId, InvalidNote, MAX_ACL_PAGE, UnknownAcl};
use tidings_protocol::{InfoHash, InfoHashError};
use tidings_tracker::frontend::http::ShareError;
use tidings_tracker::metadata::MetadataError;
use tidings_tracker::router::Unavailable;
use tidings_tracker::tables::PlanError;
use tidings_tracker::tables::acl::AclError;
use tidings_tracker::tables::settings::SettingsError;

use super::traces::MAX_TRACES;
use crate::response::problem;

/// A failed admin API request. The message becomes the `detail` of the response.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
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
    #[error(transparent)]
    Change(#[from] InvalidChangeId),
    #[error("invalid query: {0}")]
    TorrentsQuery(String),
    #[error("the date must be one of the last {} days in UTC, written like 2027-01-31", tidings_api::KEPT_DAYS)]
    Date,
    #[error("{0} is not listed and has no count; list it first")]
    Unlisted(InfoHash),
    #[error("emergency mode can last at most a day (86400 seconds)")]
    EmergencyTooLong,
    #[error(transparent)]
    Certificate(#[from] ShareError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error("this node has yet to fetch announces from the others, so its totals are incomplete")]
    CatchingUp,
    #[error("this node does not have all users, torrents and totals; `tidings status` says why")]
    Loading,
    #[error("this node lacks the access lists of its cluster, so its answer would be incomplete: {0}")]
    MissingLists(String),
    #[error("this node lacks the download counts of its cluster, so its answer would be incomplete: {0}")]
    MissingCounts(String),
    #[error("invalid query: expected cursor=NEXT from the previous part")]
    Cursor,
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error("the cluster has no such node")]
    UnknownMember,
    #[error("{0} is running; to take it out of the cluster, run `tidings cluster leave` on it")]
    MemberRunning(String),
    #[error("{0} was running within the last minute, but is not admitted; `tidings status` shows why")]
    MemberRejected(String),
    #[error(transparent)]
    InfoHash(#[from] InfoHashError),
    #[error("no recent announces for this info hash")]
    UnknownSwarm,
    #[error("the swarm's owner is unavailable; retry later")]
    Owner(#[from] Unavailable),
    #[error("invalid trace id {0:?}: expected 32 hexadecimal digits")]
    TraceId(String),
    #[error(
        "invalid query parameter {0:?}: expected slow, failed, refused, cluster, node=ID, watch=ID or limit=N \
         with N from 1 to {MAX_TRACES}"
    )]
    TraceQuery(String),
    #[error("trace not found: it was not sampled, or has been evicted{}", missing_suffix(.0))]
    UnknownTrace(Vec<String>),
    #[error("no other node has confirmed all data yet")]
    LeavePending,
    #[error(
        "this node stays, because it may have the last copy of {0}; `tidings status` shows why no other node has \
         confirmed them. To stop this node and keep its disk, send it SIGTERM"
    )]
    LeaveRefused(String),
    #[error(
        "this node has stopped, but has not left, because no node has confirmed the last changes to {0}; keep its disk"
    )]
    LeaveUnfinished(String),
    #[error(
        "this node stays, because it is the issuer, and no backup has its current CA. Run `tidings cluster backup \
         FILE` on its host without --admin, and copy that file to another machine"
    )]
    LastAuthority,
    #[error("this node is stopping without having left; keep its disk")]
    LeaveInterrupted,
    #[error("the node is stopping")]
    Stopping,
    /// The error of an optional feature, with the status of its response.
    #[error("{1}")]
    Feature(StatusCode, Box<dyn std::error::Error + Send + Sync>),
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        problem(self.status(), &self.to_string())
    }
}

impl ApiError {
    fn status(&self) -> StatusCode {
        match self {
            Self::UnknownAcl(_) | Self::UnknownMember | Self::UnknownSwarm | Self::UnknownTrace(_) => {
                StatusCode::NOT_FOUND
            }
            Self::Feature(status, _) => *status,
            Self::CatchingUp
            | Self::LeavePending
            | Self::Loading
            | Self::MissingCounts(_)
            | Self::MissingLists(_)
            | Self::Owner(_)
            | Self::Stopping => StatusCode::SERVICE_UNAVAILABLE,
            Self::Plan(PlanError::QuotaExceeded)
            | Self::LeaveRefused(_)
            | Self::LeaveUnfinished(_)
            | Self::LastAuthority
            | Self::LeaveInterrupted
            | Self::Unlisted(_)
            | Self::MemberRunning(_)
            | Self::MemberRejected(_) => StatusCode::CONFLICT,
            Self::Metadata(error)
            | Self::Settings(SettingsError::Metadata(error))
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

fn missing_suffix(missing: &[String]) -> String {
    if missing.is_empty() { String::new() } else { format!("; no response from {}", missing.join(", ")) }
}
