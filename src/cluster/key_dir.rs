//! Loads a node's credentials from its key directory.
//!
//! | File | Contents |
//! |---|---|
//! | `ca.pem` | certificate of the cluster CA, which signs all node certificates |
//! | `node.pem`, `node.key` | this node's certificate and private key |
//! | `gossip.keys` | cluster-wide gossip keys ([`KeyRing`]) |
//! | `crl.pem` | certificate revocation lists signed by the CA; optional |
//! | `secret` | cluster-wide secret for placement and connection ids |
//! | `read-token` | cluster-wide token for read access to the admin API; optional |
//!
//! `tidings cluster` or `tidings cluster keys` creates the directory. Private files must not be world-readable.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use crate::node_verifier::{ANY_NODE, node_name};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tidings_common::clock::Clock;
use tidings_common::tls::{malformed, read_certificates, read_key, read_pem};

use super::node_verifier::{NodeVerifier, server_name, verify_node};
use crate::gossip_transport::keyring::{KeyRing, KeyRingError};
use crate::membership::member::NodeId;

/// File name of the CA certificate.
pub const CA: &str = "ca.pem";
/// File name of the node certificate.
pub const CERT: &str = "node.pem";
/// File name of the node's private key.
pub const KEY: &str = "node.key";
/// File name of the gossip key ring.
pub const GOSSIP_KEYS: &str = "gossip.keys";
/// File name of the certificate revocation lists.
pub const CRL: &str = "crl.pem";
/// File name of the cluster secret.
pub const SECRET: &str = "secret";
/// File name of the token for read access to the admin API.
pub const READ_TOKEN: &str = "read-token";

/// Credentials loaded from a key directory.
#[derive(Clone, Debug)]
pub struct KeyDir {
    /// TLS 1.3 configuration for inbound links. Requires a client certificate from the cluster CA.
    pub server: Arc<ServerConfig>,
    /// TLS 1.3 configuration for outbound links, for use with [`server_name`].
    pub client: Arc<ClientConfig>,
    pub verifier: Arc<NodeVerifier>,
    pub authorities: Authorities,
    pub gossip: KeyRing,
}

/// The CAs of a node, by public key. Nodes that derive a CA from a shared secret each have their own certificate for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authorities {
    /// Two during a rotation, otherwise one.
    pub trusted: BTreeSet<Vec<u8>>,
    /// The one that has signed the node's certificate.
    pub signer: Option<Vec<u8>>,
}

/// Failure to load a key directory.
#[derive(Debug, thiserror::Error)]
pub enum KeyDirError {
    #[error("cannot read {}: {error}; {}", path.display(), read_hint(error))]
    Read { path: PathBuf, error: io::Error },
    #[error("{0} is world-accessible: run chmod o= {0}", path.display())]
    Exposed { path: PathBuf },
    #[error("{} is not a valid PEM file: {error}", path.display())]
    Malformed { path: PathBuf, error: io::Error },
    #[error("{} is not signed by the CA in {CA}: copy both files to the node again", path.display())]
    RevocationList { path: PathBuf },
    #[error(transparent)]
    Gossip(#[from] KeyRingError),
    #[error("node id {id} is not valid in a host name: use DNS labels of 1 to 63 letters, digits, _ and inner hyphens")]
    Id { id: NodeId },
    #[error("{} is not the certificate of node {id}: use the directory made for it, or change node.id", path.display())]
    OtherNode { path: PathBuf, id: NodeId },
    /// The certificate is not valid yet, as happens on a host without a real-time clock until NTP has synchronised.
    #[error(
        "the clock of this host is behind: {} is not valid before {}; synchronise the clock with NTP",
        path.display(),
        humantime::format_rfc3339_seconds(*valid_from)
    )]
    Clock { path: PathBuf, valid_from: SystemTime },
    /// The certificates and the key are mismatched, expired, revoked or of an unsupported type.
    #[error("invalid certificates in {}: {error}", dir.display())]
    Tls { dir: PathBuf, error: rustls::Error },
}

impl KeyDir {
    /// Loads and validates the key directory of node `id`.
    ///
    /// # Errors
    /// Fails if a file is missing, malformed or world-accessible, or the certificate is not currently valid for `id`.
    pub fn load(dir: &Path, id: &NodeId, clock: &dyn Clock) -> Result<Self, KeyDirError> {
        let [ca, cert, key, gossip, secret] = [CA, CERT, KEY, GOSSIP_KEYS, SECRET].map(|name| dir.join(name));
        for path in [&key, &gossip, &secret] {
            check_permissions(path)?;
        }
        let chain = certificates(&cert)?;
        server_name(id).ok_or_else(|| KeyDirError::Id { id: id.clone() })?;
        let tls = |error| KeyDirError::Tls { dir: dir.to_owned(), error };

        let mut roots = RootCertStore::empty();
        for certificate in certificates(&ca)? {
            roots.add(certificate).map_err(tls)?;
        }
        let roots = Arc::new(roots);
        let provider = tidings_common::tls::server_provider();
        let unusable = |error: rustls::server::VerifierBuilderError| tls(rustls::Error::General(error.to_string()));
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone());
        let servers = servers.build().map_err(unusable)?;
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build().map_err(unusable)?;

        // `certificates` returns at least one.
        let end_entity = &chain[0];
        if !verify_node(end_entity, id) {
            return Err(KeyDirError::OtherNode { path: cert, id: id.clone() });
        }
        let verifier = NodeVerifier::new(roots, servers.clone(), end_entity.clone(), id.clone());
        verifier.verify(end_entity, id, clock.now()).map_err(|error| match error {
            rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
                let valid_from = SystemTime::UNIX_EPOCH + Duration::from_secs(not_before.as_secs());
                KeyDirError::Clock { path: cert, valid_from }
            }
            error => tls(error),
        })?;
        let lists = revocation_lists(&dir.join(CRL))?;
        // During a CA rotation the file has CRLs from both CAs, and this node may be able to verify only one.
        let known = lists.iter().filter(|list| verifier.add_list(list, clock.now())).count();
        if known == 0 && !lists.is_empty() {
            return Err(KeyDirError::RevocationList { path: dir.join(CRL) });
        }
        verifier.verify(end_entity, id, clock.now()).map_err(tls)?;

        let private_key = || read_key(&key).map_err(|error| pem_error(&key, error));
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(tls)?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), private_key()?)
            .map_err(tls)?;
        // Links are long-lived, so session resumption would save nothing and keep old certificates in use.
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(tls)?
            .dangerous()
            .with_custom_certificate_verifier(any_node_or_named(servers))
            .with_client_auth_cert(chain, private_key()?)
            .map_err(tls)?;
        let gossip = KeyRing::load(&gossip)?;
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            authorities: verifier.authorities(clock.now()),
            verifier: Arc::new(verifier),
            gossip,
        })
    }
}

fn read_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "make the user that runs the node the owner of the key directory",
        _ => {
            "copy the whole directory that tidings cluster keys made for this node or, after the loss of a disk, run `tidings \
             cluster join` or `tidings cluster restore`"
        }
    }
}

fn pem_error(path: &Path, error: io::Error) -> KeyDirError {
    let path = path.to_owned();
    match error.kind() {
        io::ErrorKind::InvalidData => KeyDirError::Malformed { path, error },
        _ => KeyDirError::Read { path, error },
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, KeyDirError> {
    read_certificates(path).map_err(|error| pem_error(path, error))
}

/// Reads the CRLs in a file. A missing file counts as empty.
///
/// # Errors
/// If the file is unreadable or not PEM.
pub fn revocation_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, KeyDirError> {
    let text = match read_pem(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.map_err(|error| pem_error(path, error))?,
    };
    let lists = CertificateRevocationListDer::pem_slice_iter(text.as_bytes());
    lists.collect::<Result<_, _>>().map_err(|error| pem_error(path, malformed(error)))
}

/// Rejects a file that grants any permission beyond its owner and group.
fn check_permissions(path: &Path) -> Result<(), KeyDirError> {
    let metadata = fs::metadata(path).map_err(|error| KeyDirError::Read { path: path.to_owned(), error })?;
    if metadata.permissions().mode() & 0o007 != 0 {
        return Err(KeyDirError::Exposed { path: path.to_owned() });
    }
    Ok(())
}

/// Verifies a server like `servers`, but accepts any name if the client has asked for [`ANY_NODE`].
fn any_node_or_named(servers: Arc<WebPkiServerVerifier>) -> Arc<dyn ServerCertVerifier> {
    tidings_common::tls::server_verifier(move |leaf, chain, name, now| {
        // The name is checked last, so the chain of such a certificate is valid.
        match servers.verify_server_cert(leaf, chain, name, &[], now) {
            Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }))
                if name.to_str() == node_name(&ANY_NODE.into()) =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    })
}
