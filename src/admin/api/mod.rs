//! Handlers for `/api/v1`, one module per resource.

pub(super) mod acl;
pub(super) mod backup;
mod certificate;
mod clients;
mod cluster;
mod emergency;
mod error;
pub(super) mod events;
#[cfg(test)]
mod frozen;
pub(super) mod history;
pub(super) mod lookup;
mod node;
pub(super) mod nodes;
mod openapi;
pub(super) mod partitions;
mod plans;
pub(super) mod private;
mod replay;
mod site;
pub(super) mod summary;
mod swarm;
pub(super) mod swarms;
pub(super) mod traces;
pub(super) mod watches;
mod webtorrent;
mod workers;

use std::sync::Arc;

use axum::body::{Bytes, to_bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use tidings_api::Problem;
use utoipa::IntoResponses;

use self::error::ApiError;
use super::response::{ok, problem};
use super::state::AdminState;

const MAX_BODY_BYTES: usize = 2 << 20;

openapi::routes!(
    acl::list_acls,
    acl::get_acl,
    acl::update_acl,
    backup::get_backup,
    certificate::get_certificate,
    certificate::set_certificate,
    clients::get_clients,
    cluster::get_cluster,
    cluster::leave,
    cluster::remove_member,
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
    private::list_users,
    private::save_users,
    private::get_user,
    private::delete_user,
    private::list_accounts,
    private::list_torrents,
    private::save_torrents,
    private::delete_torrent,
    private::get_factors,
    private::set_factors,
    private::get_token_key,
    private::rotate_token_key,
    private::issue_token,
    private::revoke,
    replay::replay,
    site::report_site,
    swarm::get_swarm,
    swarms::list_swarms,
    traces::list_traces,
    traces::get_trace,
    watches::start_watch,
    workers::list_workers,
);

/// Extractor that requires the token, even from trusted hosts. It runs before the body is read.
struct Authorized;

impl FromRequestParts<Arc<AdminState>> for Authorized {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<AdminState>) -> Result<Self, Response> {
        state.auth.check_token(&parts.headers).map(|()| Self).map_err(|error| error.response(parts.uri.path()))
    }
}

/// Error responses of handlers that take [`Authorized`].
#[derive(IntoResponses)]
#[expect(dead_code, reason = "only used in the OpenAPI document")]
enum AuthResponses {
    /// Missing or invalid token
    #[response(status = UNAUTHORIZED, content_type = "application/problem+json")]
    InvalidToken(Problem),
    /// The node has no token
    #[response(status = FORBIDDEN, content_type = "application/problem+json")]
    NoTokenFile(Problem),
}

/// Extractor for a request body of at most [`MAX_BODY_BYTES`].
struct LimitedBody(Bytes);

impl<S: Sync> FromRequest<S> for LimitedBody {
    type Rejection = Response;

    async fn from_request(request: Request, _: &S) -> Result<Self, Response> {
        let body = to_bytes(request.into_body(), MAX_BODY_BYTES).await;
        body.map(Self).map_err(|_| problem(StatusCode::PAYLOAD_TOO_LARGE, "request body is truncated or exceeds 2 MiB"))
    }
}

/// Error responses of handlers that take a [`LimitedBody`].
#[derive(IntoResponses)]
#[expect(dead_code, reason = "only used in the OpenAPI document")]
enum BodyResponses {
    /// Invalid request body
    #[response(status = BAD_REQUEST, content_type = "application/problem+json")]
    Invalid(Problem),
    /// The request body exceeds 2 MiB
    #[response(status = PAYLOAD_TOO_LARGE, content_type = "application/problem+json")]
    TooLarge(Problem),
}

/// Parses a JSON request body. serde would also take an array for a struct, and assign its elements by position.
fn parse_object<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(serde_json::Error::custom("expected an object"));
    }
    serde_json::from_slice(body)
}

/// Returns a path parameter. One that is not UTF-8 becomes empty, which every handler rejects with its own error.
fn segment(path: Result<Path<String>, PathRejection>) -> String {
    path.map(|Path(segment)| segment).unwrap_or_default()
}

/// Runs a handler that parses a large body or accesses the disk on the blocking pool.
async fn blocking<T: Serialize>(handler: impl FnOnce() -> Result<T, ApiError> + Send + 'static) -> Response {
    let response = tokio::task::spawn_blocking(|| match handler() {
        Ok(report) => ok(&report),
        Err(error) => problem(error.status(), &error.to_string()),
    });
    response.await.unwrap_or_else(|_| problem(StatusCode::SERVICE_UNAVAILABLE, "the node is stopping"))
}
