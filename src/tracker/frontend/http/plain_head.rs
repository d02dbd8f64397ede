//! The parser of request heads (RFC 9112) for the short path and the pipeline.
//!
//! Anything unusual goes to hyper, so this must accept only requests that hyper would read in the same way. The fuzz
//! target `http_head` checks that.

use httparse::{Header, Request, Status};
use tidings_protocol::query::ScrapeQuery;
use tidings_telemetry::outcome::Action;

use super::service::action_of;

/// Returns the type of an announce or of a scrape of given torrents, whose replies are short, and otherwise `None`.
pub(super) fn plain_action(path: &str, query: &str) -> Option<Action> {
    let names_torrents = || ScrapeQuery::parse(query.as_bytes(), 1).is_ok_and(|query| !query.info_hashes.is_empty());
    match action_of(path) {
        Action::Announce => Some(Action::Announce),
        Action::Scrape if names_torrents() => Some(Action::Scrape),
        _ => None,
    }
}

/// The head of a GET or POST request that has no body and asks for no upgrade.
pub(super) struct PlainHead<'h, 'a> {
    pub method: &'a str,
    pub target: &'a str,
    /// Otherwise it is HTTP/1.0.
    pub is_http_11: bool,
    pub headers: &'h [Header<'a>],
    /// In bytes.
    pub length: usize,
    /// Whether the connection closes after the reply.
    pub is_last: bool,
}

impl<'h, 'a> PlainHead<'h, 'a> {
    /// Reads the first request of `input`. Returns `None` if it is not plain, or has more headers than fit in `storage`.
    pub(super) fn parse(input: &'a [u8], storage: &'h mut [Header<'a>]) -> Option<Status<Self>> {
        let mut request = Request::new(storage);
        let Status::Complete(length) = request.parse(input).ok()? else { return Some(Status::Partial) };
        let method = request.method.filter(|method| matches!(*method, "GET" | "POST"))?;
        let is_http_11 = request.version? == 1;
        let mut is_last = !is_http_11;
        let mut has_length = false;
        for Header { name, value } in &*request.headers {
            let is_named = |other: &str| name.eq_ignore_ascii_case(other);
            if is_named("connection") {
                if value.eq_ignore_ascii_case(b"close") {
                    is_last = true;
                } else if is_last || !value.eq_ignore_ascii_case(b"keep-alive") {
                    return None;
                }
            } else if is_named("content-length") && *value == b"0" && !has_length {
                has_length = true;
            } else if ["content-length", "transfer-encoding", "expect", "upgrade"].into_iter().any(is_named) {
                return None;
            }
        }
        let target = request.path?;
        Some(Status::Complete(Self { method, target, is_http_11, headers: request.headers, length, is_last }))
    }
}
