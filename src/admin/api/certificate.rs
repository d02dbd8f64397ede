//! `/api/v1/certificate`: the cluster-wide HTTPS certificate.

use axum::response::Response;
use tidings_api::{CertificateReport, CertificateRequest, check_note};
use tidings_tracker::frontend::http::{CertificateInfo, SharedCertificate};
use tidings_tracker::metadata::Audit;

use super::{AuthResponses, Authorized, Bearer, BodyResponses, LimitedBody, blocking, parse_object};
use crate::state::SharedState;

/// Get the shared HTTPS certificate.
#[utoipa::path(get, path = "/api/v1/certificate", responses((status = OK, body = CertificateReport)))]
pub(super) async fn get_certificate(state: SharedState) -> Response {
    blocking(move || Ok(report(&state.context.certificate))).await
}

/// Replace the certificate on all nodes that have `tls.shared` set.
#[utoipa::path(
    post,
    path = "/api/v1/certificate",
    params(Bearer),
    request_body = CertificateRequest,
    responses(
        (status = OK, body = CertificateReport),
        AuthResponses,
        BodyResponses,
        (status = SERVICE_UNAVAILABLE, description = "Storage error"),
    )
)]
pub(super) async fn set_certificate(_: Authorized, state: SharedState, LimitedBody(body): LimitedBody) -> Response {
    blocking(move || {
        let CertificateRequest { chain, key, author, reason } = parse_object(&body)?;
        check_note(&author, &reason)?;
        state.context.certificate.share(chain, key, Audit { author, reason })?;
        Ok(report(&state.context.certificate))
    })
    .await
}

fn report(shared: &SharedCertificate) -> CertificateReport {
    let Some(CertificateInfo { names, not_before, not_after, certificate }) = shared.info() else {
        return CertificateReport::default();
    };
    CertificateReport { names, not_before_unix_seconds: not_before, not_after_unix_seconds: not_after, certificate }
}
