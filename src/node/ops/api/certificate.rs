//! `/api/v1/certificate`: the certificate for HTTPS that all nodes share.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::lists::{ListsError, check_note};
use crate::frontend::http::{CertificateInfo, SharedCertificate};

/// The certificate that nodes with `tls.shared` serve. Without one, all texts are empty, and all times are 0.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct CertificateReport {
    /// The names that it is for.
    pub names: Vec<String>,
    /// When it becomes valid, in seconds since the Unix epoch.
    pub not_before: i64,
    /// When it expires, in seconds since the Unix epoch.
    pub not_after: i64,
    /// In PEM, without the rest of its chain. Older nodes leave this out.
    #[serde(default)]
    pub certificate: String,
}

/// A certificate for all nodes.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateRequest {
    /// The chain, in PEM, with the certificate of the names first.
    pub chain: String,
    /// Its private key, in PEM.
    pub key: String,
    /// Who does this: 1 to 64 characters, without line breaks.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Why: 1 to 256 characters, without line breaks.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
}

impl CertificateReport {
    pub(in crate::ops) fn new(shared: &SharedCertificate) -> Self {
        let Some(CertificateInfo { names, not_before, not_after, certificate }) = shared.info() else {
            return Self::default();
        };
        Self { names, not_before, not_after, certificate }
    }
}

impl CertificateRequest {
    /// Carries it out. Blocks on the disk.
    pub(in crate::ops) fn make(shared: &SharedCertificate, body: &[u8]) -> Result<CertificateReport, ListsError> {
        let Self { chain, key, author, reason } = serde_json::from_slice(body)?;
        check_note(&author, &reason)?;
        shared.share(chain, key, author, reason)?;
        Ok(CertificateReport::new(shared))
    }
}
