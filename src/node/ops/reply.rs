//! Replies: plain text, JSON, and problem details (RFC 9457).

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use axum::http::{Response, StatusCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(super) type Reply = Response<Body>;

/// Why a request under `/api/v1` failed (RFC 9457, `application/problem+json`).
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct Problem {
    /// Always `about:blank`: the status says what kind of problem it is.
    #[serde(rename = "type")]
    pub kind: String,
    /// What the status means.
    pub title: String,
    /// The status of the reply.
    pub status: u16,
    /// What is wrong with this request, as a sentence.
    pub detail: String,
    /// The same as `detail`, for clients of earlier versions.
    pub error: String,
}

pub(super) fn text(status: StatusCode, body: &str) -> Reply {
    reply(status, "text/plain; charset=utf-8", body.to_owned().into_bytes())
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Reply {
    json_as("application/json", status, value)
}

/// A problem under `/api/v1`, plain text elsewhere.
pub(super) fn error(path: &str, status: StatusCode, detail: &str) -> Reply {
    if path.starts_with("/api/v1/") { problem(status, detail) } else { text(status, &format!("{detail}\n")) }
}

pub(super) fn problem(status: StatusCode, detail: &str) -> Reply {
    let problem = Problem {
        kind: "about:blank".into(),
        title: status.canonical_reason().unwrap_or("Error").into(),
        status: status.as_u16(),
        detail: detail.into(),
        error: detail.into(),
    };
    json_as("application/problem+json", status, &problem)
}

pub(super) fn reply(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Reply {
    let mut reply = Response::new(Body::from(body));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

fn json_as(content_type: &'static str, status: StatusCode, value: &impl Serialize) -> Reply {
    match serde_json::to_vec_pretty(value) {
        Ok(mut body) => {
            body.push(b'\n');
            reply(status, content_type, body)
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
    }
}
