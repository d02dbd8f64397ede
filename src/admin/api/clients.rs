//! `/api/v1/clients`: the busiest clients of this node, and announces by client program.

use std::cmp::Reverse;

use axum::response::Response;
use tidings_api::{BusyAddress, BusyClient, ClientProgram, ClientsReport};

use super::{AuthResponses, Authorized, Bearer};
use crate::context::Context;
use crate::response::ok;
use crate::state::SharedState;

const MAX_CLIENTS: usize = 20;

/// Get this node's busiest clients and its announce counts by client program.
#[utoipa::path(get, path = "/api/v1/clients", responses((status = OK, body = ClientsReport)))]
pub(super) async fn get_clients(state: SharedState) -> Response {
    ok(&ClientsReport { busiest: busiest(&state.context, MAX_CLIENTS), programs: programs(&state.context) })
}

/// Get the addresses of this node's busiest clients, so that they can be blocked.
#[utoipa::path(
    get,
    path = "/api/v1/clients/addresses",
    params(Bearer),
    responses((status = OK, body = Vec<BusyAddress>), AuthResponses)
)]
pub(super) async fn get_client_addresses(_: Authorized, state: SharedState) -> Response {
    let context = &state.context;
    let busiest = context.http.access.stats().busiest(context.clock.now(), MAX_CLIENTS).into_iter();
    let addresses = busiest.map(|it| BusyAddress {
        network: it.network.to_string(),
        client: it.pseudonym.to_string(),
        requests_per_second: it.requests_per_second,
    });
    ok(&addresses.collect::<Vec<_>>())
}

pub(super) fn programs(context: &Context) -> Vec<ClientProgram> {
    let counted = context.http.access.stats().programs().into_iter().filter(|(_, announces)| *announces > 0);
    let mut programs: Vec<_> =
        counted.map(|(program, announces)| ClientProgram { program: program.into(), announces }).collect();
    programs.sort_by_key(|program| Reverse(program.announces));
    programs
}

pub(super) fn busiest(context: &Context, limit: usize) -> Vec<BusyClient> {
    let busiest = context.http.access.stats().busiest(context.clock.now(), limit).into_iter();
    busiest
        .map(|it| BusyClient { client: it.pseudonym.to_string(), requests_per_second: it.requests_per_second })
        .collect()
}
