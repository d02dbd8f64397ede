//! TLS configuration for HTTPS targets.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::{ClientConfig, RootCertStore};
use tidings_protocol::client::AnyCertificate;

/// Failure to build a TLS client configuration.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("cannot read certificates from {}: {error}", path.display())]
    Read { path: PathBuf, error: pem::Error },
    #[error("no valid certificate in {}", .0.display())]
    EmptyFile(PathBuf),
    #[error("no system root certificates found")]
    NoSystemRoots(#[source] Option<rustls_native_certs::Error>),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// Builds an HTTP/1.1 client configuration that trusts the PEM file `ca`, or by default the system roots.
///
/// `SSL_CERT_FILE` and `SSL_CERT_DIR` override the system roots. `insecure` disables certificate verification.
///
/// # Errors
/// Fails if no root certificate can be loaded.
pub fn client_config(ca: Option<&Path>, insecure: bool) -> Result<Arc<ClientConfig>, TrustError> {
    let provider = tidings_common::tls::client_provider();
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
    let mut config = if insecure {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(provider))).with_no_client_auth()
    } else {
        builder.with_root_certificates(roots(ca)?).with_no_client_auth()
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn roots(ca: Option<&Path>) -> Result<RootCertStore, TrustError> {
    let (certificates, error_if_empty) = if let Some(path) = ca {
        let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        (read.map_err(|error| TrustError::Read { path: path.into(), error })?, TrustError::EmptyFile(path.into()))
    } else {
        let system = rustls_native_certs::load_native_certs();
        (system.certs, TrustError::NoSystemRoots(system.errors.into_iter().next()))
    };
    let mut roots = RootCertStore::empty();
    // Trust stores often contain obsolete certificates, which are skipped.
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() { Err(error_if_empty) } else { Ok(roots) }
}
