//! The cryptography of all TLS connections, and the files with their certificates and keys.
//!
//! The cryptography comes from ring, which has no post-quantum key exchange. aws-lc-rs has, but adds a large C library to every first
//! build.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::{self, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use crate::text;

/// Returns the provider for connections to other programs, with every key exchange group that ring has.
pub fn client_provider() -> Arc<CryptoProvider> {
    // A client sends a key share only for its first group.
    provider(vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1])
}

/// Returns the provider for listeners and for links between nodes, which accepts X25519 and P-256 (RFC 8446 §9.1).
///
/// Given P-384 too, rustls 0.23.49 asks most clients to retry with it, for a round trip and five times the CPU time.
pub fn server_provider() -> Arc<CryptoProvider> {
    provider(vec![kx_group::X25519, kx_group::SECP256R1])
}

/// Reads a PEM file (RFC 7468), and puts each boundary at the start of a line, where the parser looks for it. `cat` joins
/// two boundaries if a file lacks its last newline.
///
/// # Errors
/// As for [`text::read`].
pub fn read_pem(path: &Path) -> io::Result<String> {
    let mut pem = String::new();
    for line in String::from_utf8_lossy(&text::read(path)?).lines().map(str::trim).filter(|it| !it.starts_with('#')) {
        pem += &line.replace("-----BEGIN ", "\n-----BEGIN ");
        pem.push('\n');
    }
    Ok(pem)
}

/// Reads all certificates of a PEM file, which may also have blocks of other kinds.
///
/// # Errors
/// If the file is unreadable, or with [`ErrorKind::InvalidData`] if it has no certificate, or one that is malformed.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let pem = read_pem(path)?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(malformed)?;
    // The parser skips a block whose first line it does not know.
    let words = pem.lines().map(|line| line.trim_matches(|it: char| !it.is_alphabetic()));
    let boundaries =
        words.filter(|it| it.ends_with("CERTIFICATE") && (it.contains("BEGIN ") || it.starts_with("END ")));
    if boundaries.count() > 2 * found.len() {
        let cause = "a certificate does not start with the line -----BEGIN CERTIFICATE-----";
        return Err(io::Error::new(ErrorKind::InvalidData, cause));
    }
    if found.is_empty() { Err(malformed(pem::Error::NoItemsFound)) } else { Ok(found) }
}

/// Reads the first private key of a PEM file.
///
/// # Errors
/// If the file is unreadable, or with [`ErrorKind::InvalidData`] if it has no such key.
pub fn read_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(read_pem(path)?.as_bytes()).map_err(malformed)
}

/// Describes a PEM error without quoting the file, in which a private key may have lost its line breaks.
pub fn malformed(error: pem::Error) -> io::Error {
    let cause = match error {
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is malformed".into(),
        pem::Error::MissingSectionEnd { .. } => "an END line is missing".into(),
        pem::Error::NoItemsFound => "it has no such block of PEM text, or only an encrypted one".into(),
        other => other.to_string(),
    };
    io::Error::new(ErrorKind::InvalidData, cause)
}

#[expect(deprecated, reason = "rustls deprecates it for the lack of post-quantum key exchange")]
fn provider(kx_groups: Vec<&'static dyn SupportedKxGroup>) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Judges the certificate of a server, given its intermediates, the name that the client has asked for and the time.
type Check = dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Result<(), rustls::Error>
    + Send
    + Sync;

/// Returns a verifier that accepts the certificates which pass `check`, if the server has their key.
pub fn server_verifier(
    check: impl Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &ServerName<'_>, UnixTime) -> Result<(), rustls::Error>
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier { check: Box::new(check), algorithms: server_provider().signature_verification_algorithms })
}

/// Returns a verifier that accepts every certificate, like `curl --insecure`. For diagnostics and tests only.
///
/// The handshake signature is still verified, so the server must hold the certificate's key.
pub fn any_certificate() -> Arc<dyn ServerCertVerifier> {
    server_verifier(|_, _, _, _| Ok(()))
}

struct Verifier {
    check: Box<Check>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier")
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        (self.check)(leaf, chain, name, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
