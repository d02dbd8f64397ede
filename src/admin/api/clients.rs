//! `/api/v1/clients`: the busiest clients of this node, and announces by client program.

use std::cmp::Reverse;

use axum::response::Response;
use tidings_api::{BusyClient, ClientProgram, ClientsReport};

use crate::context::Context;
use crate::response::ok;
use crate::state::SharedState;

const MAX_CLIENTS: usize = 20;

/// Get this node's busiest clients and its announce counts by client program.
#[utoipa::path(get, path = "/api/v1/clients", responses((status = OK, body = ClientsReport)))]
pub(super) async fn get_clients(state: SharedState) -> Response {
    ok(&ClientsReport { busiest: busiest(&state.context, MAX_CLIENTS), programs: programs(&state.context) })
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
    busiest.map(|(name, requests_per_second)| BusyClient { client: name.to_string(), requests_per_second }).collect()
}
