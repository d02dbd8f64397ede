//! `/api/v1/reconcile`: restores peers from announce events.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use tidings_api::{MAX_RECONCILE_BATCH, Problem, ReconcileReport, ReconcileRequest};

use super::{AuthResponses, Authorized, BodyResponses, LimitedBody};
use crate::admin::response::{ok, problem};
use crate::admin::state::AdminState;
use crate::workers::run_blocking;

/// Merge peer records from announce events into the cluster.
///
/// The greater stamp wins, so records may be repeated and sent in any order.
#[utoipa::path(
    post,
    path = "/api/v1/reconcile",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, from the node's admin.token_file")),
    request_body = ReconcileRequest,
    responses(
        (status = OK, body = ReconcileReport),
        AuthResponses,
        BodyResponses,
        (status = SERVICE_UNAVAILABLE, description = "A partition has no responsive holder; repeat the request",
            body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn reconcile(
    _: Authorized,
    State(state): State<Arc<AdminState>>,
    LimitedBody(body): LimitedBody,
) -> Response {
    let invalid = |detail: String| problem(StatusCode::BAD_REQUEST, &detail);
    let parsed = run_blocking(move || serde_json::from_slice::<ReconcileRequest>(&body)).await;
    let ReconcileRequest { records, dry_run } = match parsed {
        Ok(request) => request,
        // serde's messages quote values, which may be addresses.
        Err(error) => {
            let (line, column) = (error.line(), error.column());
            return invalid(format!(
                "invalid request body at line {line}, column {column}: expected a ReconcileRequest"
            ));
        }
    };
    if records.len() > MAX_RECONCILE_BATCH {
        return invalid(format!("at most {MAX_RECONCILE_BATCH} records are allowed in one request"));
    }
    let (context, region) = (&state.context, state.context.settings.node.region.clone());
    let Ok(records) = context.router.reconcile(records, &region, dry_run).await else {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "a partition has no responsive holder; see `tidings status`");
    };
    if !dry_run {
        *context.reconciled.lock() += records;
    }
    let peer_ttl_seconds = context.http.access.emergency().peer_ttl(context.clock.uptime());
    ok(&ReconcileReport { records, region, peer_ttl_seconds, incarnation: context.incarnation })
}
