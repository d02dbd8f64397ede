//! `/api/v1/workers`: the background workers of this node.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use tidings_api::WorkersReport;

use crate::response::ok;
use crate::state::AdminState;

/// List this node's background workers and their status.
#[utoipa::path(get, path = "/api/v1/workers", responses((status = OK, body = WorkersReport)))]
pub(super) async fn list_workers(State(state): State<Arc<AdminState>>) -> Response {
    ok(&WorkersReport { workers: state.context.workers.status() })
}
