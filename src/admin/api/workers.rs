//! `/api/v1/workers`: the background workers of this node.

use axum::response::Response;
use tidings_api::WorkersReport;

use crate::audience::Audience;
use crate::state::SharedState;

/// List this node's background workers and their status.
#[utoipa::path(get, path = "/api/v1/workers", responses((status = OK, body = WorkersReport)))]
pub(super) async fn list_workers(state: SharedState, audience: Audience) -> Response {
    audience.ok(&WorkersReport { workers: state.context.workers.status() })
}
