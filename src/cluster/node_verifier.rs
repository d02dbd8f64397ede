//! Node certificate verification: issuer, validity period, name and revocation.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use tidings_common::clock::Now;
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::membership::member::NodeId;

/// Maximum CRLs retained. The oldest are dropped, since each CRL repeats all earlier unexpired revocations.
const MAX_LISTS: usize = 64;

/// Upper bound on the validity period of any certificate.
const MAX_VALIDITY_SECS: u64 = 10_000 * 366 * 24 * 3600;

/// An authenticated certificate revocation list (CRL; RFC 5280, section 5).
struct RevocationList {
    der: Vec<u8>,
    /// Signing time in seconds since the Unix epoch.
    signed: i64,
    parsed: CertRevocationList<'static>,
}

/// Verifies node certificates. CRLs accumulate, so replaying an old CRL cannot undo a revocation.
pub struct NodeVerifier {
    roots: Arc<RootCertStore>,
    chain: Arc<WebPkiServerVerifier>,
    /// This node's certificate, used to authenticate CRLs.
    own: CertificateDer<'static>,
    id: NodeId,
    lists: ArcSwap<Vec<Arc<RevocationList>>>,
}

impl fmt::Debug for NodeVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeVerifier").field("lists", &self.lists.load().len()).finish_non_exhaustive()
    }
}

impl NodeVerifier {
    /// `chain` must verify against `roots`. `own` is the certificate of the local node, `id`.
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        chain: Arc<WebPkiServerVerifier>,
        own: CertificateDer<'static>,
        id: NodeId,
    ) -> Self {
        Self { roots, chain, own, id, lists: ArcSwap::default() }
    }

    /// Verifies that `certificate` identifies node `id`.
    ///
    /// # Errors
    /// Fails if the certificate is untrusted, outside its validity period, issued to another name or revoked.
    pub fn verify(&self, certificate: &CertificateDer<'_>, id: &NodeId, now: Now) -> Result<(), rustls::Error> {
        let name = server_name(id).ok_or(CertificateError::NotValidForName)?;
        self.chain.verify_server_cert(certificate, &[], &name, &[], time(now, Duration::ZERO))?;
        if self.is_revoked(certificate) { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }

    /// Returns the expiry of this node's certificate, as time since the Unix epoch. Uses a binary search from `now`,
    /// because rustls does not expose certificate fields.
    pub fn own_expiry(&self, now: Now) -> Duration {
        let Some(name) = server_name(&self.id) else { return Duration::ZERO };
        let valid = |later: u64| {
            let at = time(now, Duration::from_secs(later));
            self.chain.verify_server_cert(&self.own, &[], &name, &[], at).is_ok()
        };
        let (mut good, mut bad) = (0, MAX_VALIDITY_SECS);
        while good + 1 < bad {
            let middle = good.midpoint(bad);
            if valid(middle) { good = middle } else { bad = middle }
        }
        Duration::from_millis(now.wall_millis) + Duration::from_secs(good)
    }

    /// Adds a DER-encoded CRL if the CA signed it. Returns whether it was added or already known.
    pub fn add_list(&self, der: &[u8], now: Now) -> bool {
        if self.lists.load().iter().any(|list| list.der == der) {
            return true;
        }
        if !self.is_authentic(der, now) {
            return false;
        }
        let Ok(parsed) = OwnedCertRevocationList::from_der(der) else { return false };
        let Ok((_, dated)) = CertificateRevocationList::from_der(der) else { return false };
        let signed = dated.last_update().timestamp();
        let list = Arc::new(RevocationList { der: der.to_vec(), signed, parsed: parsed.into() });
        self.lists.rcu(|lists| {
            let mut lists: Vec<_> = lists.iter().cloned().collect();
            lists.push(list.clone());
            lists.sort_by_key(|list| Reverse((list.signed, list.der.len())));
            lists.truncate(MAX_LISTS);
            lists
        });
        true
    }

    /// Returns all CRLs, DER-encoded, newest first.
    pub fn lists(&self) -> Vec<Vec<u8>> {
        self.lists.load().iter().map(|list| list.der.clone()).collect()
    }

    fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return true };
        self.lists.load().iter().any(|list| {
            // Fail closed if a CRL cannot be searched.
            list.parsed.find_serial(parsed.serial()).map_or(true, |found| found.is_some())
        })
    }

    /// Whether the issuer of this node's certificate signed the CRL.
    fn is_authentic(&self, der: &[u8], now: Now) -> bool {
        let list = CertificateRevocationListDer::from(der.to_vec());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), provider)
            .with_crls([list])
            .only_check_end_entity_revocation()
            .build();
        let (Ok(verifier), Some(name)) = (verifier, server_name(&self.id)) else { return false };
        let verified = verifier.verify_server_cert(&self.own, &[], &name, &[], time(now, Duration::ZERO));
        matches!(verified, Ok(_) | Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)))
    }
}

/// Returns the DNS name in a node's certificate. It need not resolve. DNS names are case-insensitive, so node ids must
/// differ by more than case.
pub fn node_name(id: &NodeId) -> String {
    format!("{id}.tidings.internal")
}

/// Returns a node's TLS server name, or `None` if `id` is not valid in a host name.
pub fn server_name(id: &NodeId) -> Option<ServerName<'static>> {
    ServerName::try_from(node_name(id)).ok()
}

/// Whether a certificate is for the node `id`. Checks only the name, not the signature.
pub fn verify_node(certificate: &CertificateDer<'_>, id: &NodeId) -> bool {
    let (Ok(certificate), Some(name)) = (ParsedCertificate::try_from(certificate), server_name(id)) else {
        return false;
    };
    rustls::client::verify_server_name(&certificate, &name).is_ok()
}

fn time(now: Now, later: Duration) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(now.wall_millis) + later)
}
