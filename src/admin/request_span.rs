//! Server spans of API requests, after the OpenTelemetry conventions for HTTP
//! (<https://opentelemetry.io/docs/specs/semconv/http/http-spans/>).

use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::Response;
use tidings_telemetry::trace::{Parent, SpanExt, TRACEPARENT, TraceContext, names};
use tracing::{Instrument, field};

use super::state::SharedState;

/// Middleware that traces changes, backups and requests with a sampled `traceparent`, if they have the admin token.
///
/// Spans have the route instead of the path and query, which may contain a passkey or an info hash.
pub(crate) async fn trace(state: SharedState, route: MatchedPath, request: Request, next: Next) -> Response {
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
    if status.is_server_error() {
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
