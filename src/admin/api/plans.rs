//! `/api/v1/plans`: change plans for the edge agents. Nodes replicate them as opaque text.
//!
//! Reads require the token even from the local host, because plans reveal the operators' countermeasures.

use axum::response::Response;
use tidings_api::{PlanRequest, PlansReport, check_note};
use tidings_tracker::metadata::Audit;

use super::{AuthResponses, Authorized, Bearer, BodyResponses, LimitedBody, blocking, parse_object};
use crate::state::SharedState;

/// List the published change plans.
#[utoipa::path(
    get,
    path = "/api/v1/plans",
    params(Bearer),
    responses(
        (status = OK, body = PlansReport),
        AuthResponses,
    )
)]
pub(super) async fn list_plans(_: Authorized, state: SharedState) -> Response {
    blocking(move || Ok(PlansReport { plans: state.context.tables.plans.list() })).await
}

/// Publish a change plan. Idempotent.
#[utoipa::path(
    post,
    path = "/api/v1/plans",
    params(Bearer),
    request_body = PlanRequest,
    responses(
        (status = OK, body = PlansReport),
        AuthResponses,
        BodyResponses,
        (status = CONFLICT, description = "The yearly quota of plans is exhausted"),
        (status = SERVICE_UNAVAILABLE, description = "Storage error"),
    )
)]
pub(super) async fn publish_plan(_: Authorized, state: SharedState, LimitedBody(body): LimitedBody) -> Response {
    blocking(move || {
        let PlanRequest { text, author, reason } = parse_object(&body)?;
        check_note(&author, &reason)?;
        state.context.tables.plans.publish(&text, Audit { author, reason }, rand::random())?;
        Ok(PlansReport { plans: state.context.tables.plans.list() })
    })
    .await
}
