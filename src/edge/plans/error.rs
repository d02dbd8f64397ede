//! Change plan errors.

use std::io;
use std::path::{Path, PathBuf};

use tidings_api::{ClientError, TokenError};
use tidings_common::format::FormatError;
use tokio::task::JoinError;

use super::audit::AuditError;
use super::signature::SignatureError;
use super::state::PlanRejection;

/// Failure to draft, execute or evaluate a change plan.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("the settings have no [plans] section; see /usr/share/doc/tidings/guide/edge.md")]
    NotConfigured,
    /// The plan is invalid. Holds the reason in the form recorded by the audit log.
    #[error("plan rejected: {0}")]
    Rejected(String),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("admin API request failed")]
    Admin(#[from] ClientError),
    #[error("cannot start emergency mode")]
    StartEmergency(#[source] ClientError),
    #[error("cannot verify approvals")]
    Signature(#[from] SignatureError),
    #[error("cannot access {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error("invalid plan JSON")]
    Json(#[from] serde_json::Error),
    #[error("plan evaluation failed")]
    Task(#[from] JoinError),
    #[error("the node lacks plans that this PoP has evaluated; waiting for it to sync with the cluster")]
    IncompleteHistory,
    #[error("plan published, but not yet evaluated at this PoP; check that `tidings-edge run` is running")]
    NotEvaluated,
    #[error("plan published, but emergency mode has not started; see the log of `tidings-edge run`")]
    EmergencyPending,
    #[error("plan published, but still pending at {}", .0.join(", "))]
    PopsPending(Vec<String>),
}

impl PlanError {
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        |error| Self::File { path: path.to_owned(), error }
    }
}

impl From<PlanRejection> for PlanError {
    fn from(rejection: PlanRejection) -> Self {
        Self::Rejected(rejection.to_string())
    }
}
