//! `/api/v1/cluster` and `/api/v1/leave`: this node's cluster membership.

use std::time::Duration;

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;
use tidings_api::{ClockStatus, ClusterStatus, ManagerStatus};
use tidings_cluster::gossip_transport::clocks::ClockReading;
use tidings_tracker::lifecycle::{Leave, Lifecycle, Phase, Unconfirmed};
use tidings_tracker::tables::roster::Expectation;
use tidings_tracker::workers::run_blocking;
use tokio::time::timeout;
use utoipa::IntoParams;

use super::error::ApiError;
use super::{AuthResponses, Authorized, Bearer, Segment, blocking, clients};
use crate::audience::Audience;
use crate::context::{ClusterView, Context};
use crate::response::text;
use crate::state::SharedState;
use crate::{health, members};

/// Shorter than the life of a connection to the admin server. No round `cluster.leave_timeout` is a multiple of it, so a
/// client that asks again at once is waiting when that ends.
const LEAVE_WAIT: Duration = Duration::from_millis(6_700);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LeaveQuery {
    /// Answer only once the node has stopped serving, and its last changes are confirmed too
    #[serde(default)]
    wait: bool,
}

/// Get this node's view of the cluster.
#[utoipa::path(get, path = "/api/v1/cluster", responses((status = OK, body = ClusterStatus)))]
pub(super) async fn get_cluster(state: SharedState, audience: Audience) -> Response {
    audience.ok(&status(&state.context))
}

/// Hand all data over to other nodes and stop.
///
/// The node goes on serving until others have confirmed its data. It gives up after `cluster.leave_timeout`.
#[utoipa::path(
    post,
    path = "/api/v1/leave",
    params(LeaveQuery, Bearer),
    responses(
        (status = OK, description = "The node is leaving", body = String, content_type = "text/plain"),
        AuthResponses,
        (status = BAD_REQUEST, description = "Invalid query"),
        (status = CONFLICT, description = "The node may have the last copy of some data, so it has not left"),
        (status = SERVICE_UNAVAILABLE, description = "The node is still waiting for a confirmation; ask again"),
    )
)]
pub(super) async fn leave(
    _: Authorized,
    state: SharedState,
    query: Result<Query<LeaveQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(LeaveQuery { wait }) = query.map_err(|_| ApiError::Query)?;
    // The handover covers what is replicated, and the CA is not.
    if let Some(dir) = state.context.settings.cluster.issuer_dir().cloned()
        && run_blocking(move || tidings_pki::lacks_backup(&dir)).await
    {
        return Err(ApiError::LastAuthority);
    }
    let mut lifecycle = state.context.lifecycle.subscribe();
    state.context.lifecycle.send_modify(Lifecycle::ask_to_leave);
    let list = |unconfirmed: &[Unconfirmed]| unconfirmed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let outcome = |lifecycle: &Lifecycle| match &lifecycle.status().leave {
        Leave::Refused(unconfirmed) => Some(Err(ApiError::LeaveRefused(list(unconfirmed)))),
        Leave::Ended(unconfirmed) if !unconfirmed.is_empty() => Some(Err(ApiError::LeaveUnfinished(list(unconfirmed)))),
        Leave::Confirmed if wait => None,
        Leave::Confirmed | Leave::Ended(_) => Some(Ok(text(StatusCode::OK, "leaving\n"))),
        Leave::NotAsked | Leave::Asked => {
            (lifecycle.status().phase >= Phase::HandingOver).then_some(Err(ApiError::LeaveInterrupted))
        }
    };
    let decided = timeout(LEAVE_WAIT, lifecycle.wait_for(|it| outcome(it).is_some())).await;
    decided.ok().and_then(|it| outcome(&*it.ok()?)).unwrap_or(Err(ApiError::LeavePending))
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
