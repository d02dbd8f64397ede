//! Lifecycle and top-level routes of the admin server.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{MatchedPath, Query, Request};
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::{any, get};
use axum::{Extension, Router};
use serde::Deserialize;
use tidings_api::COMMAND_HEADER;
use tidings_diagnosis::health::RUNBOOK_PATH;
use tidings_diagnosis::metrics;
use tidings_diagnosis::timeline::Invocation;
use tidings_telemetry::exposition::{Exposition, Format};
use tidings_telemetry::http::{self, ConnectionAddrs};
use tidings_telemetry::trace::{Parent, SpanExt, TRACEPARENT, TraceContext, names};
use tidings_tracker::metadata::Writes;
use tidings_tracker::workers::Workers;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, field};

use super::error::InProgress;
use super::extract::{Authorized, MaybeQuery};
use super::response::{self, json, text, uncached};
use super::state::{AdminState, SharedState};
use super::{api, console, runbook};

/// Maximum time from accepting a connection to the end of the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts serving on the current runtime, until the returned worker is stopped or dropped. A stop closes the listener,
/// and waits up to one second for requests in flight.
///
/// # Errors
/// Fails if the listener cannot be registered with the runtime.
pub fn serve(listener: TcpListener, state: AdminState) -> io::Result<Workers> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tracing::debug!(event = "admin_started", addr = ?state.process.addrs.admin, "admin server started");
    let worker = state.local.workers.group();
    let router = router(Arc::new(state), worker.stop_token());
    worker.spawn_graceful("admin-server", |shutdown| http::serve(listener, router, CONNECTION_TIMEOUT, shutdown));
    Ok(worker)
}

/// `shutdown` is cancelled when the server stops.
fn router(state: Arc<AdminState>, shutdown: CancellationToken) -> Router {
    let private = match state.users.clone() {
        Some(users) => users.routes(),
        None => Router::new().route("/api/v1/private/{*path}", any(private_mode_off)),
    };
    let api = api::router().merge(private).route_layer(middleware::from_fn_with_state(state.clone(), record));
    let routes: Router = Router::new()
        .route("/healthz", get(health))
        .route("/readyz", get(ready))
        .route("/metrics", get(prometheus))
        .route(RUNBOOK_PATH, get(runbook::show))
        .merge(api.route_layer(middleware::from_fn_with_state(state.clone(), trace)))
        .merge(console::router(state.clone(), shutdown))
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(state.clone());
    // Layers run after routing, so rewriting a request takes an outer router.
    Router::new().fallback_service(routes).layer(middleware::from_fn_with_state(state, admit))
}

/// Authenticates a request, and rewrites `OPTIONS` to `GET`: load balancers use it for health checks, some without a
/// path.
async fn admit(
    state: SharedState,
    Extension(addrs): Extension<ConnectionAddrs>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(error) = state.auth.check(&request, addrs, &state.local.current().settings) {
        return error.response(request.uri().path());
    }
    if *request.method() == Method::OPTIONS {
        if matches!(request.uri().path(), "/" | "*") {
            *request.uri_mut() = Uri::from_static("/healthz");
        }
        *request.method_mut() = Method::GET;
    }
    next.run(request).await
}

/// Middleware that records in the timeline what a request has written.
async fn record(state: SharedState, request: Request, next: Next) -> Response {
    let invocation = request.headers().get(COMMAND_HEADER).and_then(|it| Invocation::parse(it.to_str().ok()?));
    // A private tracker's site changes users and torrents all day.
    let is_from_site = invocation.is_none() && request.uri().path().starts_with("/api/v1/private/");
    let mut response = next.run(request).await;
    if let Some(Writes { stored, .. }) = response.extensions_mut().remove().filter(|_| !is_from_site) {
        state.diagnosis.timeline.note_request(invocation, &stored, response.extensions_mut().remove());
    }
    response
}

async fn health(state: SharedState) -> Response {
    if state.local.is_stopping() {
        text(StatusCode::SERVICE_UNAVAILABLE, "stopping\n")
    } else {
        text(StatusCode::OK, "ok\n")
    }
}

#[derive(Deserialize)]
struct ReadyQuery {
    exclude: Option<Excluded>,
}

/// A check that a caller may exclude.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Excluded {
    /// For callers that replace an unready node, which would move its data.
    Demoted,
}

async fn ready(state: SharedState, query: MaybeQuery<ReadyQuery>) -> Response {
    let Ok(Query(query)) = query else {
        return text(StatusCode::BAD_REQUEST, "only `demoted` can be excluded\n");
    };
    let mut report = state.diagnosis.readiness.report().await;
    if let Some(Excluded::Demoted) = query.exclude {
        report = Arc::new(report.without_demotion());
    }
    json(if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, &*report)
}

async fn prometheus(state: SharedState, headers: HeaderMap) -> Response {
    let format = Format::accepted(headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()));
    let AdminState { local, process, extensions, diagnosis, .. } = &**state;
    let availability = diagnosis.reports.availability().await;
    let mut out = Exposition::new(format);
    metrics::gather(&mut out, local, process, extensions, &diagnosis.torrents, &diagnosis.health.conditions());
    metrics::availability(&mut out, &availability, &diagnosis.reports.probes());
    uncached(StatusCode::OK, format.content_type(), out.text())
}

async fn private_mode_off(_: Authorized) -> Response {
    response::problem(StatusCode::NOT_FOUND, "private mode is off: set private.enabled = true")
}

async fn not_found(uri: Uri) -> Response {
    response::error(uri.path(), StatusCode::NOT_FOUND, "not found; see /console/ or /api/v1/openapi.json")
}

/// axum adds the `Allow` header.
async fn method_not_allowed(uri: Uri) -> Response {
    response::error(uri.path(), StatusCode::METHOD_NOT_ALLOWED, "method not allowed")
}

/// Middleware that traces changes, backups and requests with a sampled `traceparent`, if they have the admin token.
///
/// They follow the [OpenTelemetry conventions](https://opentelemetry.io/docs/specs/semconv/http/http-spans/) for HTTP.
/// Spans have the route instead of the path and query, which may contain a passkey or an info hash.
async fn trace(state: SharedState, route: MatchedPath, request: Request, next: Next) -> Response {
    let route = route.as_str();
    let method = request.method().clone();
    let parent = sampled_parent(request.headers());
    let is_wanted = parent.is_some() || is_always_traced(&method, route);
    if !is_wanted || state.auth.check_token(request.headers()).is_err() {
        return next.run(request).await;
    }
    let name = format!("{method} {route}");
    let span = tracing::info_span!(
        target: names::TARGET,
        names::span::ADMIN_REQUEST,
        otel.name = name.as_str(),
        otel.kind = "server",
        http.request.method = method.as_str(),
        http.route = route,
        url.path = route,
        url.scheme = "http",
        http.response.status_code = field::Empty,
        otel.status_code = field::Empty,
        "error.type" = field::Empty,
    );
    if let Some(parent) = parent {
        span.set_remote_parent(parent);
    }
    let response = next.run(request).instrument(span.clone()).await;
    let status = response.status();
    span.record("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() && response.extensions().get::<InProgress>().is_none() {
        span.fail(status.as_str());
    }
    response
}

fn sampled_parent(headers: &HeaderMap) -> Option<TraceContext> {
    let parent = Parent::parse(headers.get(TRACEPARENT)?.to_str().ok()?)?;
    parent.sampled.then_some(parent.context)
}

/// Polled requests are left out, because they would evict cluster operations from the trace buffer.
fn is_always_traced(method: &Method, route: &str) -> bool {
    match route {
        "/api/v1/backup" => true,
        // An edge agent repeats its report in every round.
        "/api/v1/site" => false,
        _ => !method.is_safe(),
    }
}
