//! Handlers for `/api/v1`, one module per resource.

pub(super) mod acl;
pub(super) mod backup;
mod certificate;
mod clients;
mod cluster;
mod copies;
mod emergency;
mod error;
pub(super) mod events;
#[cfg(test)]
mod frozen;
pub(super) mod history;
pub(super) mod lookup;
mod node;
pub(super) mod nodes;
pub mod openapi;
pub(super) mod partitions;
mod plans;
mod pop;
mod replay;
pub(super) mod settings;
pub(super) mod summary;
mod swarm;
pub(super) mod swarms;
pub(super) mod torrents;
pub(super) mod traces;
pub(super) mod watches;
mod webtorrent;
mod workers;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Bytes, to_bytes};
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use tidings_api::{CHANGE_HEADER, MAX_BODY_BYTES};
use tidings_tracker::metadata::record_writes;
use utoipa::{IntoParams, IntoResponses};

pub use self::error::ApiError;
use super::response::{ok, problem};
use super::state::AdminState;

crate::routes!(
    acl::list_acls,
    acl::get_acl,
    acl::update_acl,
    acl::get_copies,
    backup::get_backup,
    certificate::get_certificate,
    certificate::set_certificate,
    clients::get_clients,
    clients::get_client_addresses,
    cluster::get_cluster,
    cluster::leave,
    cluster::remove_member,
    copies::get_change_copies,
    emergency::get_emergency,
    emergency::set_emergency,
    events::list_events,
    history::get_history,
    lookup::lookup,
    node::get_node,
    nodes::list_nodes,
    openapi::get_openapi,
    partitions::list_partitions,
    plans::list_plans,
    plans::publish_plan,
    replay::replay,
    pop::report_pop,
    settings::get_settings,
    settings::change_settings,
    settings::get_settings_copies,
    swarm::get_counts,
    swarm::get_swarm,
    swarms::list_swarms,
    torrents::list_torrents,
    torrents::change_torrents,
    torrents::get_torrents_copies,
    traces::list_traces,
    traces::get_trace,
    watches::start_watch,
    workers::list_workers,
);

/// Extractor that requires the token, even from trusted hosts. It runs before the body is read.
pub struct Authorized;

impl FromRequestParts<Arc<AdminState>> for Authorized {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<AdminState>) -> Result<Self, Response> {
        state.auth.check_token(&parts.headers).map(|()| Self).map_err(|error| error.response(parts.uri.path()))
    }
}

/// The header that [`Authorized`] reads, for the OpenAPI document.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub struct Bearer {
    /// `Bearer TOKEN`, from the node's admin.token_file
    pub authorization: String,
}

/// Error responses of handlers that take [`Authorized`].
#[derive(IntoResponses)]
pub enum AuthResponses {
    /// Missing or invalid token
    #[response(status = UNAUTHORIZED)]
    InvalidToken,
    /// The node has no token
    #[response(status = FORBIDDEN)]
    NoTokenFile,
}

/// Extractor for a request body of at most 2 MiB.
pub struct LimitedBody(pub Bytes);

impl<S: Sync> FromRequest<S> for LimitedBody {
    type Rejection = Response;

    async fn from_request(request: Request, _: &S) -> Result<Self, Response> {
        let body = to_bytes(request.into_body(), MAX_BODY_BYTES).await;
        body.map(Self).map_err(|_| problem(StatusCode::PAYLOAD_TOO_LARGE, "request body is truncated or exceeds 2 MiB"))
    }
}

/// Error responses of handlers that take a [`LimitedBody`].
#[derive(IntoResponses)]
pub enum BodyResponses {
    /// Invalid request body
    #[response(status = BAD_REQUEST)]
    Invalid,
    /// The request body exceeds 2 MiB
    #[response(status = PAYLOAD_TOO_LARGE)]
    TooLarge,
}

/// Parses a JSON request body. serde would also take an array for a struct, and assign its elements by position.
pub fn parse_object<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(serde_json::Error::custom("expected an object"));
    }
    serde_json::from_slice(body)
}

/// Extractor for a path parameter. One that is not UTF-8 becomes empty, which every handler rejects with its own error.
pub struct Segment(pub String);

impl<S: Send + Sync> FromRequestParts<S> for Segment {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Infallible> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        Ok(Self(path.map(|Path(segment)| segment).unwrap_or_default()))
    }
}

/// Runs a handler that parses a large body or accesses the disk on the blocking pool.
///
/// If the handler writes to a table, the response names the change, and a command then waits for the other members.
pub async fn blocking<T: Serialize>(handler: impl FnOnce() -> Result<T, ApiError> + Send + 'static) -> Response {
    let response = tokio::task::spawn_blocking(|| match record_writes(handler) {
        (Ok(report), change) => {
            let mut response = ok(&report);
            if !change.is_empty()
                && let Ok(value) = HeaderValue::try_from(change.to_string())
            {
                response.headers_mut().insert(CHANGE_HEADER, value);
            }
            response
        }
        (Err(error), _) => error.into_response(),
    });
    response.await.unwrap_or_else(|_| ApiError::Stopping.into_response())
}
