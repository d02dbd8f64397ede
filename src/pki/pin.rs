//! Trust in a CA by the digest of its public key, as in RFC 7469.

use ring::digest::{SHA256, digest};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use tidings_common::clock::since_epoch;

use super::authority::now;

/// SHA-256 of a CA's SubjectPublicKeyInfo.
pub type Pin = [u8; 32];

pub(super) fn of_key(subject_public_key_info: &[u8]) -> Pin {
    let mut pin = Pin::default();
    pin.copy_from_slice(digest(&SHA256, subject_public_key_info).as_ref());
    pin
}

/// Returns `None` if the certificate cannot be parsed.
pub fn of_certificate(certificate: &CertificateDer<'_>) -> Option<Pin> {
    Some(of_key(&ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info()))
}

/// Returns the well-formed certificates in a PEM bundle.
pub fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect()
}

/// Checks that `leaf` is valid now and directly signed by one of the `candidates` that has one of the `pins`.
pub fn verify(leaf: &CertificateDer<'_>, candidates: &[CertificateDer<'_>], pins: &[Pin]) -> Result<(), rustls::Error> {
    let is_pinned = |candidate: &&CertificateDer<'_>| of_certificate(candidate).is_some_and(|pin| pins.contains(&pin));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(candidates.iter().filter(is_pinned).cloned());
    if roots.is_empty() {
        return Err(CertificateError::UnknownIssuer.into());
    }
    let algorithms = tidings_common::tls::client_provider().signature_verification_algorithms.all;
    let now = UnixTime::since_unix_epoch(since_epoch(now()));
    verify_server_cert_signed_by_trust_anchor(&ParsedCertificate::try_from(leaf)?, &roots, &[], now, algorithms)
}
