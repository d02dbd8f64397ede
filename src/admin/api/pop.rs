//! `/api/v1/site`: status reports from the PoP's edge agent.

use axum::response::Response;
use tidings_api::PopReport;

use super::error::ApiError;
use super::{AuthResponses, Authorized, Bearer, BodyResponses, LimitedBody, blocking, parse_object};
use crate::state::SharedState;

/// Report the state of this node's PoP, for display in `/api/v1/nodes`.
#[utoipa::path(
    post,
    path = "/api/v1/site",
    operation_id = "report_site",
    params(Bearer),
    request_body = PopReport,
    responses((status = OK, body = PopReport), AuthResponses, BodyResponses)
)]
pub(super) async fn report_pop(_: Authorized, state: SharedState, LimitedBody(body): LimitedBody) -> Response {
    blocking(move || {
        let report = parse(&body)?;
        *state.context.pop.lock() = Some(report.clone());
        Ok(report)
    })
    .await
}

fn parse(body: &[u8]) -> Result<PopReport, ApiError> {
    let report: PopReport = parse_object(body)?;
    let digest = &report.state_digest;
    let is_hex = digest.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if is_hex && matches!(digest.len(), 0 | 64) { Ok(report) } else { Err(ApiError::Digest) }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn digest_is_hex_or_empty() {
        let read = |digest: &str| parse(serde_json::json!({ "state_digest": digest }).to_string().as_bytes());
        for digest in ["", &"0a".repeat(32)] {
            assert_eq!(read(digest).unwrap().state_digest, digest);
        }
        for digest in ["0a", &"0A".repeat(32), &"é".repeat(32), "\u{19}"] {
            assert!(read(digest).is_err(), "{digest:?}");
        }
    }
}
