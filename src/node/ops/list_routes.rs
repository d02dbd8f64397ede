//! The routes of `/api/v1/lists`, `/api/v1/emergency`, `/api/v1/certificate` and `/api/v1/plays`, which operators change on
//! all nodes. Lists and plays need the token even to be read, and even from this host: they show whom operators have
//! trouble with, and what they do about it.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::HeaderMap;
use utoipa::IntoResponses;

use super::api::{
    CertificateReport, CertificateRequest, EmergencyReport, EmergencyRequest, ListChanged, ListReport, ListRequest,
    ListsError, ListsReport, PageQuery, PlayRequest, PlaysReport, SiteReport,
};
use super::endpoints::Endpoints;
use super::openapi;
use super::reply::{Problem, Reply, json, problem};

pub(super) const LISTS: &str = "/api/v1/lists";
pub(super) const EMERGENCY: &str = "/api/v1/emergency";
pub(super) const CERTIFICATE: &str = "/api/v1/certificate";
pub(super) const PLAYS: &str = "/api/v1/plays";
pub(super) const SITE: &str = "/api/v1/site";
/// The longest body of a change, in bytes.
const MAX_BODY: usize = 2 << 20;

/// Further replies to requests that need the token.
#[derive(IntoResponses)]
#[expect(dead_code, reason = "for the document only")]
enum TokenProblem {
    /// not the node's token
    #[response(status = UNAUTHORIZED, content_type = "application/problem+json")]
    Wrong(Problem),
    /// the node has no token
    #[response(status = FORBIDDEN, content_type = "application/problem+json")]
    Missing(Problem),
}

openapi::routes!(
    lists,
    list,
    change,
    emergency,
    change_emergency,
    certificate,
    change_certificate,
    plays,
    publish_play,
    report_site,
);

/// The access lists that all nodes share.
#[utoipa::path(
    get,
    path = "/api/v1/lists",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    responses(
        (status = OK, body = ListsReport),
        TokenProblem,
    )
)]
async fn lists(State(endpoints): State<Arc<Endpoints>>, headers: HeaderMap) -> Reply {
    if let Err(refusal) = endpoints.access.check_token(&headers) {
        return refusal.reply(LISTS);
    }
    let log = endpoints.context.lists.clone();
    reply_to(tokio::task::spawn_blocking(move || Ok(ListsReport::new(&log))).await)
}

/// The entries of a list, and who has changed it.
#[utoipa::path(
    get,
    path = "/api/v1/lists/{name}",
    params(
        ("name" = String, Path, description = "denied-torrents, allowed-torrents, blocked-networks or blocked-clients"),
        ("after" = Option<String>, Query, description = "only entries after this one"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 50000, description = "how many entries, 1 to 50000; 1000 by default"),
        ("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file"),
    ),
    responses(
        (status = OK, body = ListReport),
        (status = BAD_REQUEST, description = "not a query", body = Problem, content_type = "application/problem+json"),
        TokenProblem,
        (status = NOT_FOUND, description = "no such list", body = Problem, content_type = "application/problem+json"),
    )
)]
async fn list(
    State(endpoints): State<Arc<Endpoints>>,
    name: Result<Path<String>, PathRejection>,
    query: Result<Query<PageQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Reply {
    if let Err(refusal) = endpoints.access.check_token(&headers) {
        return refusal.reply(LISTS);
    }
    let Ok(Query(query)) = query else { return refuse(&ListsError::Query) };
    // A path that is not UTF-8 names no list either.
    let name = name.map(|Path(name)| name).unwrap_or_default();
    let log = endpoints.context.lists.clone();
    reply_to(tokio::task::spawn_blocking(move || ListReport::new(&log, &name, query)).await)
}

/// Changes a list on all nodes. Sending a request again changes nothing more.
#[utoipa::path(
    post,
    path = "/api/v1/lists/{name}",
    params(
        ("name" = String, Path, description = "denied-torrents, allowed-torrents, blocked-networks or blocked-clients"),
        ("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file"),
    ),
    request_body = ListRequest,
    responses(
        (status = OK, body = ListChanged),
        (status = BAD_REQUEST, description = "not a change", body = Problem, content_type = "application/problem+json"),
        TokenProblem,
        (status = NOT_FOUND, description = "no such list", body = Problem, content_type = "application/problem+json"),
        (status = CONFLICT, description = "the lists are full, or another change has replaced the list meanwhile",
         body = Problem, content_type = "application/problem+json"),
        (status = PAYLOAD_TOO_LARGE, description = "more than 2 MiB", body = Problem,
         content_type = "application/problem+json"),
        (status = SERVICE_UNAVAILABLE, description = "the change cannot be stored", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn change(
    State(endpoints): State<Arc<Endpoints>>,
    name: Result<Path<String>, PathRejection>,
    request: Request<Body>,
) -> Reply {
    let name = name.map(|Path(name)| name).unwrap_or_default();
    let log = endpoints.context.lists.clone();
    change_by(&endpoints, LISTS, request, move |body| ListRequest::make(&log, &name, body, rand::random())).await
}

/// Whether the nodes are in emergency mode.
#[utoipa::path(get, path = "/api/v1/emergency", responses((status = OK, body = EmergencyReport)))]
async fn emergency(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    let (log, clock) = (endpoints.context.lists.clone(), endpoints.context.clock.clone());
    reply_to(tokio::task::spawn_blocking(move || Ok(EmergencyReport::new(&log, &*clock))).await)
}

/// Begins or ends emergency mode on all nodes.
#[utoipa::path(
    post,
    path = "/api/v1/emergency",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    request_body = EmergencyRequest,
    responses(
        (status = OK, body = EmergencyReport),
        (status = BAD_REQUEST, description = "not a change", body = Problem, content_type = "application/problem+json"),
        TokenProblem,
        (status = PAYLOAD_TOO_LARGE, description = "more than 2 MiB", body = Problem,
         content_type = "application/problem+json"),
        (status = SERVICE_UNAVAILABLE, description = "the change cannot be stored", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn change_emergency(State(endpoints): State<Arc<Endpoints>>, request: Request<Body>) -> Reply {
    let (log, clock) = (endpoints.context.lists.clone(), endpoints.context.clock.clone());
    change_by(&endpoints, EMERGENCY, request, move |body| EmergencyRequest::make(&log, &*clock, body)).await
}

/// The certificate for HTTPS that all nodes share.
#[utoipa::path(get, path = "/api/v1/certificate", responses((status = OK, body = CertificateReport)))]
async fn certificate(State(endpoints): State<Arc<Endpoints>>) -> Reply {
    let shared = endpoints.context.certificate.clone();
    reply_to(tokio::task::spawn_blocking(move || Ok(CertificateReport::new(&shared))).await)
}

/// Makes all nodes with `tls.shared` serve another certificate.
#[utoipa::path(
    post,
    path = "/api/v1/certificate",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    request_body = CertificateRequest,
    responses(
        (status = OK, body = CertificateReport),
        (status = BAD_REQUEST, description = "not a certificate with its key", body = Problem,
         content_type = "application/problem+json"),
        TokenProblem,
        (status = PAYLOAD_TOO_LARGE, description = "more than 2 MiB", body = Problem,
         content_type = "application/problem+json"),
        (status = SERVICE_UNAVAILABLE, description = "the change cannot be stored", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn change_certificate(State(endpoints): State<Arc<Endpoints>>, request: Request<Body>) -> Reply {
    let shared = endpoints.context.certificate.clone();
    change_by(&endpoints, CERTIFICATE, request, move |body| CertificateRequest::make(&shared, body)).await
}

/// The changes to sites that operators have published (`tidings edge`).
#[utoipa::path(
    get,
    path = "/api/v1/plays",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    responses(
        (status = OK, body = PlaysReport),
        TokenProblem,
        (status = SERVICE_UNAVAILABLE, description = "the plays cannot be read", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn plays(State(endpoints): State<Arc<Endpoints>>, headers: HeaderMap) -> Reply {
    if let Err(refusal) = endpoints.access.check_token(&headers) {
        return refusal.reply(PLAYS);
    }
    let log = endpoints.context.lists.clone();
    reply_to(tokio::task::spawn_blocking(move || PlaysReport::new(&log)).await)
}

/// Publishes a play.
#[utoipa::path(
    post,
    path = "/api/v1/plays",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    request_body = PlayRequest,
    responses(
        (status = OK, body = PlaysReport),
        (status = BAD_REQUEST, description = "not a play", body = Problem, content_type = "application/problem+json"),
        TokenProblem,
        (status = CONFLICT, description = "there are too many changes", body = Problem, content_type = "application/problem+json"),
        (status = PAYLOAD_TOO_LARGE, description = "more than 2 MiB", body = Problem,
         content_type = "application/problem+json"),
        (status = SERVICE_UNAVAILABLE, description = "the play cannot be stored", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn publish_play(State(endpoints): State<Arc<Endpoints>>, request: Request<Body>) -> Reply {
    let log = endpoints.context.lists.clone();
    change_by(&endpoints, PLAYS, request, move |body| PlayRequest::make(&log, body)).await
}

/// Stores what the agent of this site has done, for `/api/v1/nodes` to show.
#[utoipa::path(
    post,
    path = "/api/v1/site",
    params(("authorization" = String, Header, description = "`Bearer TOKEN`, with the token in the node's ops.token_file")),
    request_body = SiteReport,
    responses(
        (status = OK, body = SiteReport),
        (status = BAD_REQUEST, description = "not a report", body = Problem, content_type = "application/problem+json"),
        TokenProblem,
        (status = PAYLOAD_TOO_LARGE, description = "more than 2 MiB", body = Problem,
         content_type = "application/problem+json"),
    )
)]
async fn report_site(State(endpoints): State<Arc<Endpoints>>, request: Request<Body>) -> Reply {
    let context = endpoints.context.clone();
    change_by(&endpoints, SITE, request, move |body| {
        let report = SiteReport::read(body)?;
        *context.site.lock() = Some(report.clone());
        Ok(report)
    })
    .await
}

/// Makes a change from the body of a request that has the token.
async fn change_by<T: serde::Serialize + Send + 'static>(
    endpoints: &Endpoints,
    path: &str,
    request: Request<Body>,
    make: impl FnOnce(&[u8]) -> Result<T, ListsError> + Send + 'static,
) -> Reply {
    // Before the body is read.
    if let Err(refusal) = endpoints.access.check_token(request.headers()) {
        return refusal.reply(path);
    }
    let Ok(body) = to_bytes(request.into_body(), MAX_BODY).await else {
        return problem(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the body is cut off or longer than 2 MiB: send several changes",
        );
    };
    reply_to(tokio::task::spawn_blocking(move || make(&body)).await)
}

fn reply_to<T: serde::Serialize>(made: Result<Result<T, ListsError>, tokio::task::JoinError>) -> Reply {
    match made {
        Ok(Ok(report)) => json(StatusCode::OK, &report),
        Ok(Err(error)) => refuse(&error),
        Err(_) => problem(StatusCode::SERVICE_UNAVAILABLE, "the node is stopping"),
    }
}

fn refuse(error: &ListsError) -> Reply {
    problem(error.status(), &error.to_string())
}
