//! Decides whether the other end of a link is the node that it says it is: its certificate was signed by the cluster's
//! authority, is valid now, carries its name, and is not revoked.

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
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::membership::member::NodeId;
use tidings_common::clock::Now;

/// The most lists of revoked certificates that are kept: the newest ones, as each holds all that was revoked before it and has
/// not expired.
const MAX_LISTS: usize = 64;

/// Longer than any certificate is valid, in seconds.
const LONGEST: u64 = 10_000 * 366 * 24 * 3600;

/// A list of revoked certificates (RFC 5280, section 5), signed by the authority.
struct RevocationList {
    der: Vec<u8>,
    /// When it was signed, in seconds since the Unix epoch.
    signed: i64,
    parsed: CertRevocationList<'static>,
}

/// Verifies the certificates of nodes. Certificates that were revoked once stay so: lists are only added, so that an old list
/// that is sent again changes nothing.
pub struct PeerVerifier {
    roots: Arc<RootCertStore>,
    chain: Arc<WebPkiServerVerifier>,
    /// This node's own certificate, by which lists are authenticated.
    own: CertificateDer<'static>,
    id: NodeId,
    lists: ArcSwap<Vec<Arc<RevocationList>>>,
}

impl fmt::Debug for PeerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerVerifier").field("lists", &self.lists.load().len()).finish_non_exhaustive()
    }
}

impl PeerVerifier {
    /// Trusts the authorities in `roots`, against which `chain` verifies; `own` is the certificate of this node.
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        chain: Arc<WebPkiServerVerifier>,
        own: CertificateDer<'static>,
        id: NodeId,
    ) -> Self {
        Self { roots, chain, own, id, lists: ArcSwap::default() }
    }

    /// Verifies that a certificate is that of a node.
    ///
    /// # Errors
    /// The reason why it is not, such as that it has expired or was revoked.
    pub fn verify(&self, certificate: &CertificateDer<'_>, id: &NodeId, now: Now) -> Result<(), rustls::Error> {
        let name = server_name(id).ok_or(CertificateError::NotValidForName)?;
        self.chain.verify_server_cert(certificate, &[], &name, &[], time(now, Duration::ZERO))?;
        if self.is_revoked(certificate) { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }

    /// When the certificate of this node expires, as time since the Unix epoch. Found by a binary search from `now` on,
    /// as rustls verifies certificates but does not show their fields.
    pub fn own_expiry(&self, now: Now) -> Duration {
        let Some(name) = server_name(&self.id) else { return Duration::ZERO };
        let valid = |later: u64| {
            let at = time(now, Duration::from_secs(later));
            self.chain.verify_server_cert(&self.own, &[], &name, &[], at).is_ok()
        };
        let (mut good, mut bad) = (0, LONGEST);
        while good + 1 < bad {
            let middle = good.midpoint(bad);
            if valid(middle) { good = middle } else { bad = middle }
        }
        Duration::from_millis(now.wall_millis) + Duration::from_secs(good)
    }

    /// Adds a list if the authority has signed it, and returns whether it has. Known lists count as signed.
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

    /// All lists, the newest first.
    pub fn lists(&self) -> Vec<Vec<u8>> {
        self.lists.load().iter().map(|list| list.der.clone()).collect()
    }

    fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return true };
        self.lists.load().iter().any(|list| {
            // A list that cannot be searched revokes everything.
            list.parsed.find_serial(parsed.serial()).map_or(true, |found| found.is_some())
        })
    }

    /// Whether a list was signed by the authority that signed this node's certificate.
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

/// The host name that stands for a node in certificates; it need not exist. Case does not count in host names, so node
/// ids must not differ in case alone.
pub fn node_name(id: &NodeId) -> String {
    format!("{id}.tidings.internal")
}

/// The name of a node for TLS; `None` if the id cannot be part of a host name.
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
