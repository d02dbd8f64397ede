//! Certificates for HTTPS, and clients that trust them.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// Writes a new certificate for `name` to `cert.pem` in `directory` and its key to `key.pem`, and returns it.
pub fn self_signed(directory: &Path, name: &str) -> CertificateDer<'static> {
    let pair = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    fs::write(directory.join("cert.pem"), pair.cert.pem()).unwrap();
    fs::write(directory.join("key.pem"), pair.signing_key.serialize_pem()).unwrap();
    pair.cert.der().clone()
}

/// Writes a `cert.pem` for `host` that expires in January of the year `until`, reusing `key.pem` if it exists.
pub fn write_certificate(dir: &Path, host: &str, until: i32) {
    let file = dir.join("key.pem");
    if !file.exists() {
        fs::write(&file, KeyPair::generate().unwrap().serialize_pem()).unwrap();
    }
    let key = KeyPair::from_pem(&fs::read_to_string(file).unwrap()).unwrap();
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(until, 1, 2);
    fs::write(dir.join("cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
}

/// Returns the settings with which a node serves `cert.pem` and `key.pem` from `directory`.
pub fn settings(directory: &Path) -> [String; 2] {
    ["cert", "key"].map(|name| format!("tls.{name}_file={}/{name}.pem", directory.display()))
}

/// Returns a new root authority, and an intermediate one that it has signed.
pub fn authorities() -> [CertifiedIssuer<'static, KeyPair>; 2] {
    let named = |name: &str| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // By default all certificates have the same name, and so look self-signed.
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let root = CertifiedIssuer::self_signed(named("root"), KeyPair::generate().unwrap()).unwrap();
    let intermediate = CertifiedIssuer::signed_by(named("intermediate"), KeyPair::generate().unwrap(), &root).unwrap();
    [root, intermediate]
}

/// Returns the configuration of a client that trusts only the certificates in a PEM file.
pub fn trusting(file: &Path) -> ClientConfig {
    let roots = CertificateDer::pem_file_iter(file).unwrap().map(Result::unwrap);
    client_config(roots, tidings_common::tls::client_provider())
}

/// Returns the configuration of a client that trusts only `roots`, and offers the algorithms of `provider`.
pub fn client_config<'a>(
    roots: impl IntoIterator<Item = CertificateDer<'a>>,
    provider: Arc<CryptoProvider>,
) -> ClientConfig {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    builder.with_root_certificates(store).with_no_client_auth()
}

/// A client's TLS connection. Its first read or write performs the handshake.
pub type Stream = StreamOwned<ClientConnection, TcpStream>;

/// Wraps `stream` in a session that verifies the server's certificate for `name`.
pub fn connect(config: impl Into<Arc<ClientConfig>>, name: &'static str, stream: TcpStream) -> Stream {
    StreamOwned::new(ClientConnection::new(config.into(), name.try_into().unwrap()).unwrap(), stream)
}
