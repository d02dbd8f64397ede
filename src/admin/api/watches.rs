//! `/api/v1/watches`: makes all nodes trace the next announces of a torrent, client or user.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use tidings_api::{WatchReport, WatchRequest};
use tidings_tracker::outcomes::{MAX_WATCH, Subject};

use super::lookup::NamedSubject;
use super::{AuthResponses, Authorized, Bearer, BodyResponses, LimitedBody, parse_object};
use crate::context::Context;
use crate::fanout::{ReportRequest, Reports};
use crate::response::{ok, problem};
use crate::state::SharedState;

/// Start or renew a watch: until it expires, all nodes trace the announces of its subject.
#[utoipa::path(
    post,
    path = "/api/v1/watches",
    params(Bearer),
    request_body = WatchRequest,
    responses(
        (status = OK, body = WatchReport),
        AuthResponses,
        BodyResponses,
        (status = NOT_FOUND, description = "Not a torrent, client or user"),
    )
)]
pub(super) async fn start_watch(_: Authorized, state: SharedState, LimitedBody(body): LimitedBody) -> Response {
    let context = &*state.context;
    let invalid = |detail: &str| problem(StatusCode::BAD_REQUEST, detail);
    let WatchRequest { subject, duration_seconds, id } = match parse_object(&body) {
        Ok(request) => request,
        Err(error) => return invalid(&format!("invalid request body: {error}")),
    };
    if !(1..=MAX_WATCH.as_secs()).contains(&duration_seconds.into()) {
        return invalid(&format!("duration_seconds must be from 1 to {}", MAX_WATCH.as_secs()));
    }
    let parse = |text: String| u64::from_str_radix(&text, 16).ok().filter(|id| format!("{id:016x}") == text);
    let Some(id) = id.map_or_else(|| Some(rand::random()), parse) else {
        return invalid("id must be null, or the 16 hexadecimal digits of an earlier response");
    };
    let subject = match NamedSubject::parse(context, &subject) {
        Ok(named) => named.subject,
        Err(error) => return error.response(),
    };

    let request = ReportRequest::Watch { id, subject, duration_seconds };
    let local = async { Some(start_local(context, id, subject, duration_seconds)) };
    let Reports { mut received, mut missing } = Reports::gather(context, request, local).await;
    missing.extend(received.extract_if(.., |it| !it.report).map(|it| it.node));
    missing.sort();
    ok(&WatchReport { id: format!("{id:016x}"), nodes: received.into_iter().map(|it| it.node).collect(), missing })
}

/// Returns whether this node now traces the subject.
pub(crate) fn start_local(context: &Context, id: u64, subject: Subject, duration_seconds: u32) -> bool {
    let duration = Duration::from_secs(duration_seconds.into());
    let retains_traces = context.outcomes.traces().is_on() && context.settings.telemetry.trace_buffer_size > 0;
    retains_traces && context.outcomes.watches.start(id, subject, duration, context.clock.uptime()).is_ok()
}
