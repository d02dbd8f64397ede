//! `/api/v1/copies`: which members have a change.

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::response::Response;
use serde::Deserialize;
use tidings_api::{Copies, InvalidChangeId};
use utoipa::IntoParams;

use super::{AuthResponses, Authorized, Bearer, blocking};
use crate::members;
use crate::state::SharedState;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CopiesQuery {
    /// The header `tidings-change` of an earlier response of this node, or several joined by commas
    change: String,
}

/// Find out which of the other members have a change that this node has stored.
#[utoipa::path(
    get,
    path = "/api/v1/copies",
    params(CopiesQuery, Bearer),
    responses((status = OK, body = Copies), AuthResponses, (status = BAD_REQUEST, description = "Invalid query"))
)]
pub(super) async fn get_change_copies(
    _: Authorized,
    state: SharedState,
    query: Result<Query<CopiesQuery>, QueryRejection>,
) -> Response {
    blocking(move || {
        let change = query.map_err(|_| InvalidChangeId)?.change.parse()?;
        Ok(members::confirmations(&state.context, &change))
    })
    .await
}
