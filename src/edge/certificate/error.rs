//! Certificate agent errors.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rustls::pki_types::pem;
use tidings_api::{ClientError, TokenError};

use super::order::OrderError;
use crate::dns::DnsError;
use crate::error_chain;

/// Failure to obtain, rotate or revoke the shared certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("cannot fetch the current certificate from the node at certificate.admin")]
    Fetch(#[source] ClientError),
    #[error("cannot upload the new certificate to the node at certificate.admin")]
    Upload(#[source] ClientError),
    #[error("cannot acquire the order lease")]
    Lease(#[source] DnsError),
    #[error("acquiring the order lease took longer than certificate.timeout")]
    LeaseTooSlow,
    #[error("timed out waiting for another agent's order lease (TXT record _tidings-acme.{0}); check its log")]
    LeaseHeld(String),
    #[error(transparent)]
    Order(#[from] OrderError),
    #[error("{directory} timed out after {timeout:?}")]
    Timeout { directory: String, timeout: Duration },
    #[error("the issued certificate lacks a configured name or is already due for renewal")]
    Unusable,
    #[error("cannot access certificate.state_dir")]
    StateDir(#[from] io::Error),
    #[error("{} is corrupt ({error}); delete it", path.display())]
    Corrupt { path: PathBuf, error: serde_json::Error },
    #[error("no shared certificate to rotate; obtain one with `tidings-edge certificate run --once`")]
    NoCertificate,
    #[error("cannot read a certificate from {}: {error}", path.display())]
    ReadPem { path: PathBuf, error: pem::Error },
    #[error("no ACME account in certificate.state_dir")]
    NoAccount,
    /// Each failure with the CA directory or certificate file that it applies to.
    #[error("{}", list_failures(.0))]
    Revocation(Vec<(String, CertificateError)>),
    #[error("interrupted")]
    Interrupted,
}

fn list_failures(failures: &[(String, CertificateError)]) -> String {
    failures.iter().map(|(subject, error)| format!("{subject}: {}", error_chain(error))).collect::<Vec<_>>().join("; ")
}
