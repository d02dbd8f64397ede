//! `/api/v1/cluster` and `/api/v1/leave`: this node's cluster membership.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use tidings_api::{ClockStatus, ClusterStatus, ManagerStatus};
use tidings_cluster::gossip::clocks::ClockReading;

use super::{AuthResponses, Authorized, clients};
use crate::admin::context::Context;
use crate::admin::metrics;
use crate::admin::response::{ok, text};
use crate::admin::state::AdminState;

/// Get this node's view of the cluster.
#[utoipa::path(get, path = "/api/v1/cluster", responses((status = OK, body = ClusterStatus)))]
pub(super) async fn get_cluster(State(state): State<Arc<AdminState>>) -> Response {
    ok(&status(&state.context))
}

/// Hand off all partitions to other nodes and stop.
#[utoipa::path(
    post,
    path = "/api/v1/leave",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, from the node's admin.token_file")),
    responses(
        (status = OK, description = "The node is leaving", body = String, content_type = "text/plain"),
        AuthResponses,
    )
)]
pub(super) async fn leave(_: Authorized, State(state): State<Arc<AdminState>>) -> Response {
    state.context.leave.notify_one();
    text(StatusCode::OK, "leaving\n")
}

fn clock_status(reading: ClockReading) -> ClockStatus {
    let rejected = reading.exceeds_max_skew();
    ClockStatus { node: reading.node.to_string(), skew_seconds: reading.millis as f64 / 1000.0, rejected }
}

fn status(context: &Context) -> ClusterStatus {
    let view = context.cluster.as_ref();
    let uptime = context.clock.uptime();
    let clocks = view.map(|view| view.clocks.readings(uptime)).unwrap_or_default();
    let totals = metrics::totals(&context.router.owners().load());
    ClusterStatus {
        conflict: view.and_then(|view| view.conflict.borrow().as_ref().map(ToString::to_string)),
        network_faults: view.map(|view| view.connectivity.load().faults.clone()).unwrap_or_default(),
        clocks: clocks.into_iter().map(clock_status).collect(),
        busiest_client: clients::busiest(context, 1).pop(),
        limits_reached: metrics::limits_reached(&totals, &context.settings.limits),
        emergency_seconds: context.http.access.emergency().remaining(uptime).as_secs(),
        node: context.settings.node.id.clone(),
        region: context.settings.node.region.clone(),
        cluster: context.cluster.as_ref().map(|cluster| ManagerStatus::clone(&cluster.status.now.load())),
    }
}
