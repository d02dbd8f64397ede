//! `/api/v1/backup`: the tables and accounts of a running node, part by part.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use tidings_api::{AccountId, BackupPage, MESSAGE_PACK};
use tidings_common::identity::Label;
use tidings_diagnosis::reports::error::{ReportError, require_counts};
use tidings_telemetry::trace::{SpanExt, names};
use tidings_tracker::metadata::{MetadataError, TableCursor, TablePart};
use tidings_tracker::workers::run_blocking;
use tracing::{Instrument, field};
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::{AuthResponses, Authorized, Bearer, MaybeQuery};
use crate::response::uncached;
use crate::state::{AdminState, SharedState};

/// A part of a backup. All tables come before the accounts.
#[derive(Deserialize, Serialize)]
pub struct BackupPart {
    /// The same in all parts.
    #[serde(rename = "site")]
    pub label: Label,
    /// The ID of the node that has read it. A table's parts are complete only if they all come from one.
    pub node: String,
    pub contents: Contents,
    /// The `cursor` of the next part, if any.
    pub next: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub enum Contents {
    Table(TablePart),
    Accounts(BackupPage),
}

#[derive(Deserialize, Serialize)]
enum Cursor {
    Table(TableCursor),
    Accounts(AccountId),
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct BackupQuery {
    /// From the previous part
    cursor: Option<String>,
}

/// Read a part of a backup. The format is internal to `tidings cluster backup`.
#[utoipa::path(
    get,
    path = "/api/v1/backup",
    params(
        BackupQuery,
        Bearer,
    ),
    responses(
        (status = OK, description = "The part", content_type = MESSAGE_PACK),
        AuthResponses,
        (status = BAD_REQUEST, description = "Invalid cursor"),
        (status = SERVICE_UNAVAILABLE, description = "Storage error, or this node does not have all data"),
    )
)]
pub(super) async fn get_backup(_: Authorized, state: SharedState, query: MaybeQuery<BackupQuery>) -> Response {
    let span = tracing::info_span!(
        target: names::TARGET,
        names::span::BACKUP,
        { names::key::RECORDS } = field::Empty,
        { names::key::ACCOUNTS } = field::Empty,
        { names::key::BYTES } = field::Empty,
        otel.status_code = field::Empty,
        "error.type" = field::Empty,
    );
    let part = async {
        let cursor = match query.map_err(|_| ApiError::Cursor)?.0.cursor {
            Some(text) => Cursor::parse(&text).ok_or(ApiError::Cursor)?,
            None => first(&state).await?,
        };
        let part = read(&state, cursor).await?;
        match &part.contents {
            Contents::Table(table) => span.record(names::key::RECORDS, table.change_count() as i64),
            Contents::Accounts(page) => span.record(names::key::ACCOUNTS, page.accounts.len() as i64),
        };
        Ok::<_, ApiError>(rmp_serde::to_vec_named(&part).map_err(|_| MetadataError::Malformed)?)
    };
    match part.instrument(span.clone()).await {
        Ok(bytes) => {
            span.record(names::key::BYTES, bytes.len() as i64);
            uncached(StatusCode::OK, MESSAGE_PACK, bytes)
        }
        Err(error) => {
            span.fail(error_type(&error));
            error.into_response()
        }
    }
}

/// Returns the `error.type` of a failed part.
fn error_type(error: &ApiError) -> &'static str {
    match error {
        ApiError::Cursor | ApiError::Metadata(MetadataError::Malformed) => "malformed",
        ApiError::Loading
        | ApiError::CatchingUp
        | ApiError::Report(ReportError::MissingCounts(_) | ReportError::MissingLists(_)) => "incomplete",
        _ => "storage",
    }
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        tidings_cluster::rpc::decode(&hex::decode(text).ok()?).ok()
    }

    fn to_text(&self) -> String {
        hex::encode(rmp_serde::to_vec(self).unwrap_or_default())
    }
}

async fn first(state: &AdminState) -> Result<Cursor, ApiError> {
    if let Some(users) = state.users.as_ref().filter(|users| users.is_complete()) {
        users.wait_until_caught_up().await?;
    }
    Ok(Cursor::Table(TableCursor::default()))
}

fn check_source(state: &AdminState) -> Result<(), ApiError> {
    if state.users.as_ref().is_some_and(|users| !users.is_complete()) {
        return Err(ApiError::Loading);
    }
    Ok(require_counts(&state.local)?)
}

async fn read(state: &AdminState, cursor: Cursor) -> Result<BackupPart, ApiError> {
    let users = state.users.as_ref();
    check_source(state)?;
    let (contents, next) = match cursor {
        Cursor::Table(cursor) => {
            let metadata = state.local.tables.metadata.clone();
            let part = run_blocking(move || metadata.backup_part(&cursor)).await?;
            let accounts = users.map(|_| Cursor::Accounts(AccountId::default()));
            let next = part.next.clone().map(Cursor::Table).or(accounts);
            (Contents::Table(part), next)
        }
        Cursor::Accounts(from) => {
            let page = users.ok_or(ApiError::Cursor)?.backup_page(from).await?;
            let next = page.next.map(Cursor::Accounts);
            (Contents::Accounts(page), next)
        }
    };
    // The read itself may have found damage.
    check_source(state)?;
    Ok(BackupPart {
        label: state.label,
        node: state.local.settings.node.id.clone(),
        contents,
        next: next.as_ref().map(Cursor::to_text),
    })
}
