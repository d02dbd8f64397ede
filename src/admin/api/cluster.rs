//! `/api/v1/cluster` and `/api/v1/leave`: this node's cluster membership.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tidings_api::{ClockStatus, ClusterStatus, ManagerStatus};
use tidings_cluster::gossip_transport::clocks::ClockReading;
use tidings_tracker::tables::roster::Expectation;

use super::error::ApiError;
use super::{AuthResponses, Authorized, Bearer, Segment, blocking, clients};
use crate::context::{ClusterView, Context};
use crate::response::{ok, text};
use crate::state::SharedState;
use crate::{health, members};

/// Shorter than the life of a connection to the admin server.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(7);

/// Get this node's view of the cluster.
#[utoipa::path(get, path = "/api/v1/cluster", responses((status = OK, body = ClusterStatus)))]
pub(super) async fn get_cluster(state: SharedState) -> Response {
    ok(&status(&state.context))
}

/// Hand off all partitions to other nodes and stop.
///
/// In private mode, the node first waits up to seven seconds for another node to have all users and totals.
#[utoipa::path(
    post,
    path = "/api/v1/leave",
    params(Bearer),
    responses(
        (status = OK, description = "The node is leaving", body = String, content_type = "text/plain"),
        AuthResponses,
        (status = CONFLICT, description = "The node may have the last copy of the users and totals"),
        (status = SERVICE_UNAVAILABLE, description = "No other node has all users and totals yet; ask again"),
    )
)]
pub(super) async fn leave(_: Authorized, state: SharedState) -> Response {
    let context = state.context.clone();
    // A task, so that a client that hangs up does not leave the node announced as leaving.
    let leave = tokio::spawn(async move {
        if let Some(users) = &context.users {
            users.prepare_to_leave(HANDOVER_TIMEOUT).await?;
        }
        context.leave.notify_one();
        Ok(())
    });
    match leave.await.unwrap_or(Err(ApiError::Stopping)) {
        Ok(()) => text(StatusCode::OK, "leaving\n"),
        Err(error) => error.into_response(),
    }
}

/// Stop expecting a node that is down and will not return.
#[utoipa::path(
    delete,
    path = "/api/v1/cluster/members/{id}",
    params(
        ("id" = String, Path, description = "The node's `node.id`"),
        Bearer,
    ),
    responses(
        (status = OK, body = ClusterStatus),
        AuthResponses,
        (status = NOT_FOUND, description = "Unknown node"),
        (status = CONFLICT, description = "The node is running"),
        (status = SERVICE_UNAVAILABLE, description = "Storage error"),
    )
)]
pub(super) async fn remove_member(_: Authorized, state: SharedState, Segment(id): Segment) -> Response {
    blocking(move || {
        let context = &state.context;
        let member =
            members::list(context).into_iter().find(|member| member.id == id).ok_or(ApiError::UnknownMember)?;
        if member.state.is_alive() {
            return Err(ApiError::MemberRunning(id));
        }
        if members::is_rejected(context, &member) {
            return Err(ApiError::MemberRejected(id));
        }
        context.tables.roster.set(id, Some(Expectation::Removed))?;
        Ok(status(context))
    })
    .await
}

fn clock_status(reading: ClockReading) -> ClockStatus {
    let rejected = reading.exceeds_max_skew();
    ClockStatus { node: reading.node.to_string(), skew_seconds: reading.millis as f64 / 1000.0, rejected }
}

fn status(context: &Context) -> ClusterStatus {
    let view = context.cluster.as_ref();
    let uptime = context.clock.uptime();
    let clocks = view.map(|view| view.clocks.latest_readings(uptime)).unwrap_or_default();
    let with_roster = |view: &ClusterView| ManagerStatus {
        members: members::list(context),
        ..ManagerStatus::clone(&view.status.now.load())
    };
    ClusterStatus {
        conditions: health::conditions(context),
        clocks: clocks.into_iter().map(clock_status).collect(),
        busiest_client: clients::busiest(context, 1).pop(),
        node: context.settings.node.id.clone(),
        region: context.settings.node.region.clone(),
        cluster: view.map(with_roster),
    }
}
