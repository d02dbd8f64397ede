//! The little of HTTP/1.1 (RFC 9112) that announces and scrapes need.

use std::collections::VecDeque;

use hyper::Request;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::response;
use tidings_telemetry::outcome::Action;

use crate::frontend::http::connection::MAX_HEADER_BYTES;
use crate::frontend::http::plain_head::{PlainHead, plain_action};

/// Enough for a client behind a CDN and a proxy.
const MAX_HEADERS: usize = 32;

/// What the unread input of an HTTP/1 connection begins with.
#[expect(clippy::large_enum_variant, reason = "nearly all are requests, and none is stored")]
pub enum Parsed {
    Request(TrackerRequest),
    /// Too little to tell.
    Partial,
    /// Any other request, or none at all.
    Other,
}

/// An announce, or a scrape of given torrents, over HTTP/1.1.
pub struct TrackerRequest {
    /// Its body is empty.
    pub request: Request<String>,
    pub action: Action,
    /// In bytes.
    pub length: usize,
    /// It asks to close the connection.
    pub is_last: bool,
}

impl Parsed {
    /// Reads the first request of `input`.
    pub fn from_input(input: &[u8]) -> Self {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        match PlainHead::parse(input, &mut headers) {
            Some(httparse::Status::Complete(head)) if head.is_http_11 && head.length < MAX_HEADER_BYTES => {
                TrackerRequest::from_head(&head).map_or(Self::Other, Self::Request)
            }
            Some(httparse::Status::Partial) if input.len() < MAX_HEADER_BYTES => Self::Partial,
            _ => Self::Other,
        }
    }
}

impl TrackerRequest {
    fn from_head(head: &PlainHead<'_, '_>) -> Option<Self> {
        let mut request = Request::new(String::new());
        *request.method_mut() = head.method.parse().ok()?;
        *request.uri_mut() = head.target.parse().ok()?;
        let action = plain_action(request.uri().path(), request.uri().query().unwrap_or_default())?;
        request.headers_mut().reserve(head.headers.len());
        for header in head.headers {
            let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
            request.headers_mut().append(name, HeaderValue::from_bytes(header.value).ok()?);
        }
        Some(Self { request, action, length: head.length, is_last: head.is_last })
    }
}

/// Appends a response as hyper would write it.
pub(super) fn write_response(out: &mut VecDeque<u8>, head: &response::Parts, body: &[u8]) {
    const TYPICAL_HEAD_BYTES: usize = 96;
    out.reserve(TYPICAL_HEAD_BYTES + body.len());
    let mut write = |parts: &[&[u8]]| {
        for part in parts {
            out.extend(*part);
        }
    };
    let reason = head.status.canonical_reason().unwrap_or_default();
    write(&[b"HTTP/1.1 ", head.status.as_str().as_bytes(), b" ", reason.as_bytes(), b"\r\n"]);
    for (name, value) in &head.headers {
        write(&[name.as_ref(), b": ", value.as_bytes(), b"\r\n"]);
    }
    write(&[b"content-length: ", itoa::Buffer::new().format(body.len()).as_bytes(), b"\r\n\r\n", body]);
}
