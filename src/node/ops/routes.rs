//! The paths, and what serves them.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{ACCEPT, ALLOW, HeaderMap, HeaderValue};
use axum::http::{Method, StatusCode, Uri};
use axum::routing::get;

use super::access::{Ends, Refusal};
use super::endpoints::Endpoints;
use super::list_routes::{CERTIFICATE, EMERGENCY, LISTS, PLAYS, SITE};
use super::reply::{self, Reply, json, text};
use super::{api_routes as api, console, list_routes, metrics};
use tidings_common::telemetry::exposition::Format;

const KNOWN_PATHS: &str = "\
nothing is here; there are
  /console/              the cluster, in a browser
  /healthz               200 while the process serves
  /readyz                200 when the node answers announces
  /metrics               Prometheus metrics
  /api/v1/node           this node
  /api/v1/cluster        the cluster as this node sees it
  /api/v1/nodes          all nodes of the cluster, each by its own report
  /api/v1/partitions     which nodes hold which partitions, and which are on their way
  /api/v1/events         what has happened to the nodes lately
  /api/v1/certificate    the certificate for HTTPS that all nodes share; POST, with a token, to change it
  /api/v1/emergency      whether the nodes are in emergency mode; POST, with a token, to change it
  /api/v1/clients        the clients of this node that send the most, and all their programs
  /api/v1/leave          POST, with a token: hand all partitions to other nodes and stop
  /api/v1/lists          the access lists of all nodes (with a token)
  /api/v1/lists/{name}   the entries of one; POST to change it
  /api/v1/plays          changes to all sites that operators have published (with a token); POST to publish one
  /api/v1/site           POST, with a token: what the agent of this site has done
  /api/v1/swarms         the swarms with the most announces
  /api/v1/swarms/{hex}   the swarm with this info hash of 40 hexadecimal digits
  /api/v1/traces         the last traces of all nodes; ?slow, ?failed, ?limit=N
  /api/v1/traces/{id}    a trace with the spans of all nodes
  /api/v1/openapi.json   the description of /api/v1 (OpenAPI)
";

pub(super) fn router(endpoints: Arc<Endpoints>) -> Router {
    Router::new()
        .route("/healthz", get(health))
        .route("/readyz", get(ready))
        .route("/metrics", get(prometheus))
        .merge(api::routes())
        .merge(list_routes::routes())
        .merge(console::router(endpoints.clone()))
        .fallback(unknown)
        .method_not_allowed_fallback(wrong_method)
        .with_state(endpoints)
}

/// Runs before a request is routed: checks its access, and turns `OPTIONS` into `GET`, because load balancers check health
/// with it, some without naming a path.
pub(super) fn admit<B>(endpoints: &Endpoints, request: &mut Request<B>, ends: Ends) -> Result<(), Refusal> {
    endpoints.access.check(request, ends)?;
    if *request.method() == Method::OPTIONS {
        if matches!(request.uri().path(), "/" | "*") {
            *request.uri_mut() = Uri::from_static("/healthz");
        }
        *request.method_mut() = Method::GET;
    }
    Ok(())
}

async fn health(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    if endpoints.is_stopping() {
        text(StatusCode::SERVICE_UNAVAILABLE, "stopping\n")
    } else {
        text(StatusCode::OK, "ok\n")
    }
}

async fn ready(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    let report = endpoints.readiness.report(endpoints.is_stopping()).await;
    json(if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, &*report)
}

async fn prometheus(State(endpoints): State<Arc<Endpoints>>, headers: HeaderMap) -> Reply {
    let format = Format::accepted(headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()));
    reply::reply(StatusCode::OK, format.content_type(), metrics::gather(&endpoints.context, format).text())
}

async fn unknown(uri: Uri) -> Reply {
    let path = uri.path();
    if path.starts_with(api::SWARMS) {
        return api::no_info_hash();
    }
    if path.starts_with("/api/v1/") {
        return reply::problem(StatusCode::NOT_FOUND, "nothing is here: /api/v1/openapi.json lists what there is");
    }
    text(StatusCode::NOT_FOUND, KNOWN_PATHS)
}

async fn wrong_method(uri: Uri) -> Reply {
    let path = uri.path();
    let (allowed, advice) = match path {
        api::LEAVE | SITE => ("POST", "use POST"),
        EMERGENCY | CERTIFICATE | PLAYS => ("GET, HEAD, POST", "use GET, HEAD or POST"),
        _ if path.starts_with(LISTS) && path.len() > LISTS.len() => ("GET, HEAD, POST", "use GET, HEAD or POST"),
        _ => ("GET, HEAD", "use GET or HEAD"),
    };
    let mut reply = reply::error(path, StatusCode::METHOD_NOT_ALLOWED, advice);
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    reply
}
