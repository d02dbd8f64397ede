//! Errors of the handlers, and their status codes.

use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use tidings_api::{CHANGE_HEADER, InvalidChangeId, InvalidNote, MAX_ACL_PAGE, UnknownAcl};
use tidings_diagnosis::reports::error::ReportError;
use tidings_protocol::{InfoHash, InfoHashError};
use tidings_tracker::frontend::http::ShareError;
use tidings_tracker::metadata::{MetadataError, record_writes};
use tidings_tracker::tables::PlanError;
use tidings_tracker::tables::acl::AclError;
use tidings_tracker::tables::settings::SettingsError;

use crate::response::{ok, problem};

/// What a handler that can fail returns.
pub(crate) type ApiResult = Result<Response, ApiError>;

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
    #[error("invalid query: both_hashes must be true or false")]
    BothHashes,
    #[error(transparent)]
    Change(#[from] InvalidChangeId),
    #[error(transparent)]
    Report(#[from] ReportError),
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
    #[error("invalid query: expected since=TIME or until=TIME")]
    Period,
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
    /// The error of an optional feature, with the status of its response.
    #[error("{1}")]
    Feature(StatusCode, Box<dyn std::error::Error + Send + Sync>),
}

/// Marks a response whose status only tells the client to ask again about work that goes on as it should.
#[derive(Clone, Copy)]
pub(crate) struct InProgress;

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = problem(self.status(), &self.to_string());
        if matches!(self, Self::LeavePending) {
            response.extensions_mut().insert(InProgress);
        }
        response
    }
}

impl ApiError {
    fn status(&self) -> StatusCode {
        match self {
            Self::UnknownAcl(_)
            | Self::UnknownMember
            | Self::Report(ReportError::UnknownSwarm | ReportError::UnknownTrace(_)) => StatusCode::NOT_FOUND,
            Self::Feature(status, _) => *status,
            Self::CatchingUp
            | Self::LeavePending
            | Self::Loading
            | Self::Report(ReportError::MissingCounts(_) | ReportError::MissingLists(_))
            | Self::Report(ReportError::Owner(_) | ReportError::Stopping) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Plan(PlanError::QuotaExceeded)
            | Self::LeaveRefused(_)
            | Self::LeaveUnfinished(_)
            | Self::LastAuthority
            | Self::LeaveInterrupted
            | Self::Unlisted(_)
            | Self::MemberRunning(_)
            | Self::MemberRejected(_) => StatusCode::CONFLICT,
            Self::Metadata(error)
            | Self::Report(ReportError::Metadata(error))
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

/// Runs a handler that parses a large body or accesses the disk on the blocking pool.
///
/// If the handler writes to a table, the response names the change, and a command then waits for the other members.
/// The server also records it in the timeline.
pub async fn blocking<T: Serialize>(handler: impl FnOnce() -> Result<T, ApiError> + Send + 'static) -> Response {
    let response = tokio::task::spawn_blocking(|| match record_writes(handler) {
        (Ok(report), writes) => {
            let mut response = ok(&report);
            if !writes.change.is_empty()
                && let Ok(value) = HeaderValue::try_from(writes.change.to_string())
            {
                response.headers_mut().insert(CHANGE_HEADER, value);
            }
            response.extensions_mut().insert(writes);
            response
        }
        (Err(error), _) => error.into_response(),
    });
    response.await.unwrap_or_else(|_| ApiError::from(ReportError::Stopping).into_response())
}
