//! The routes of `/api/v1`, except for those in `list_routes.rs`.

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::HeaderMap;
use serde::Serialize;

use super::api::{
    ClientsReport, ClusterStatus, EventsReport, NodeReport, NodesReport, PartitionsReport, SwarmReport, SwarmsReport,
    TraceReport, TracesError, TracesReport,
};
use super::endpoints::Endpoints;
use super::openapi;
use super::reply::{Problem, Reply, json, problem, reply, text};
use tidings_protocol::InfoHashError;

pub(super) const LEAVE: &str = "/api/v1/leave";
pub(super) const SWARMS: &str = "/api/v1/swarms/";

openapi::routes!(node, cluster, nodes, partitions, events, clients, swarms, swarm, traces, trace, leave, document);

/// This node: its counts, limits and snapshots.
#[utoipa::path(get, path = "/api/v1/node", responses((status = OK, body = NodeReport)))]
async fn node(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &NodeReport::new(&endpoints.context))
}

/// The cluster as this node sees it.
#[utoipa::path(get, path = "/api/v1/cluster", responses((status = OK, body = ClusterStatus)))]
async fn cluster(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &ClusterStatus::new(&endpoints.context))
}

/// All nodes of the cluster, each by its own report. Those that do not answer within 250 ms are listed as such.
#[utoipa::path(get, path = "/api/v1/nodes", responses((status = OK, body = NodesReport)))]
async fn nodes(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &*endpoints.nodes().await)
}

/// Which nodes hold which partitions, and which partitions are on their way.
#[utoipa::path(get, path = "/api/v1/partitions", responses((status = OK, body = PartitionsReport)))]
async fn partitions(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &PartitionsReport::new(&endpoints.context, &*endpoints.nodes().await))
}

/// What has happened to the nodes lately.
#[utoipa::path(get, path = "/api/v1/events", responses((status = OK, body = EventsReport)))]
async fn events(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &*endpoints.events().await)
}

/// The clients of this node: which send the most requests, and which programs they run.
#[utoipa::path(get, path = "/api/v1/clients", responses((status = OK, body = ClientsReport)))]
async fn clients(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &ClientsReport::new(&endpoints.context))
}

/// The swarms with the most announces of the last minutes, over all nodes.
#[utoipa::path(get, path = "/api/v1/swarms", responses((status = OK, body = SwarmsReport)))]
async fn swarms(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    json(StatusCode::OK, &*endpoints.swarms().await)
}

/// The swarm with this info hash.
#[utoipa::path(
    get,
    path = "/api/v1/swarms/{hex}",
    params(("hex" = String, Path, pattern = "^[0-9A-Fa-f]{40}$", description = "an info hash: 40 hexadecimal digits")),
    responses(
        (status = OK, body = SwarmReport),
        (status = BAD_REQUEST, description = "not an info hash", body = Problem, content_type = "application/problem+json"),
        (status = NOT_FOUND, description = "no peers", body = Problem, content_type = "application/problem+json"),
        (status = SERVICE_UNAVAILABLE, description = "its owner does not answer", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn swarm(State(endpoints): State<Arc<Endpoints>>, hex: Result<Path<String>, PathRejection>) -> Reply {
    // A path that is not UTF-8 has no info hash either.
    let hex = hex.map(|Path(hex)| hex).unwrap_or_default();
    match SwarmReport::find(&endpoints.context, &hex).await {
        Ok(swarm) => json(StatusCode::OK, &swarm),
        Err(error) => problem(error.status(), &error.to_string()),
    }
}

/// The reply to a path below [`SWARMS`] with several segments, or none.
pub(super) fn no_info_hash() -> Reply {
    problem(StatusCode::BAD_REQUEST, &InfoHashError.to_string())
}

/// The last traces of all nodes, the newest first.
#[utoipa::path(
    get,
    path = "/api/v1/traces",
    params(
        ("slow" = Option<bool>, Query, description = "only those kept because they were slow"),
        ("failed" = Option<bool>, Query, description = "only those that failed"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "how many, 1 to 1000; 100 by default"),
    ),
    responses(
        (status = OK, body = TracesReport),
        (status = BAD_REQUEST, description = "not a query", body = Problem, content_type = "application/problem+json"),
    )
)]
async fn traces(State(endpoints): State<Arc<Endpoints>>, RawQuery(query): RawQuery) -> Reply {
    reply_to(endpoints.traces(query.as_deref().unwrap_or_default()).await.as_deref())
}

/// A trace with the spans of all nodes, and those that have links to it.
#[utoipa::path(
    get,
    path = "/api/v1/traces/{id}",
    params(("id" = String, Path, min_length = 32, max_length = 32, pattern = "^[0-9A-Fa-f]*[1-9A-Fa-f][0-9A-Fa-f]*$", description = "a trace id: 32 hexadecimal digits")),
    responses(
        (status = OK, body = TraceReport),
        (status = BAD_REQUEST, description = "not a trace id", body = Problem, content_type = "application/problem+json"),
        (status = NOT_FOUND, description = "no node has spans of it", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn trace(State(endpoints): State<Arc<Endpoints>>, id: Result<Path<String>, PathRejection>) -> Reply {
    let id = id.map(|Path(id)| id).unwrap_or_default();
    reply_to(TraceReport::find(&endpoints.context, &id).await.as_ref())
}

fn reply_to(found: Result<&impl Serialize, &TracesError>) -> Reply {
    match found {
        Ok(found) => json(StatusCode::OK, found),
        Err(error) => problem(error.status(), &error.to_string()),
    }
}

/// Hand all partitions to other nodes, and stop.
#[utoipa::path(
    post,
    path = "/api/v1/leave",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    responses(
        (status = OK, description = "the node is leaving", body = String, content_type = "text/plain"),
        (status = UNAUTHORIZED, description = "not the node's token", body = Problem,
         content_type = "application/problem+json"),
        (status = FORBIDDEN, description = "the node has no token", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn leave(State(endpoints): State<Arc<Endpoints>>, headers: HeaderMap) -> Reply {
    if let Err(refusal) = endpoints.access.check_token(&headers) {
        return refusal.reply(LEAVE);
    }
    endpoints.context.leave.notify_one();
    text(StatusCode::OK, "leaving\n")
}

/// This document.
#[utoipa::path(get, path = "/api/v1/openapi.json", responses((status = OK, description = "OpenAPI 3.1")))]
async fn document() -> Reply {
    reply(StatusCode::OK, "application/json", include_bytes!("openapi.json").to_vec())
}
