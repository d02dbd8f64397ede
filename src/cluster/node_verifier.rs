//! Node certificate verification: issuer, validity period, name and revocation.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use siphasher::sip::SipHasher13;
use tidings_common::clock::Now;
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use crate::key_dir::Authorities;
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
    nodes: Vec<NodeRevocation>,
}

/// The revocation of all certificates that a node has had up to some time, including those that the issuer has
/// forgotten because it was restored from a backup.
///
/// A CRL can only list serial numbers, so this is written as one that no certificate has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRevocation {
    /// A hash of the node's ID.
    node: u64,
    /// Certificates that became valid before this are revoked, in seconds since the Unix epoch.
    before: u64,
}

impl NodeRevocation {
    /// Real serial numbers have 16 bytes.
    const PREFIX: [u8; 2] = [1, 0];

    /// Revokes the certificates of `id` whose `notBefore` is below `before`, in seconds since the Unix epoch.
    pub fn new(id: &NodeId, before: u64) -> Self {
        // Names in certificates are case-insensitive.
        Self { node: SipHasher13::new().hash(id.as_str().to_lowercase().as_bytes()), before }
    }

    /// Returns the serial number that stands for this revocation.
    pub fn to_serial(self) -> Vec<u8> {
        [&Self::PREFIX[..], &self.node.to_be_bytes(), &self.before.to_be_bytes()].concat()
    }

    /// Returns `None` for the serial number of a certificate.
    pub fn from_serial(serial: &[u8]) -> Option<Self> {
        let (node, before) = serial.strip_prefix(&Self::PREFIX)?.split_first_chunk()?;
        Some(Self { node: u64::from_be_bytes(*node), before: u64::from_be_bytes(before.try_into().ok()?) })
    }

    /// Returns the lowest `notBefore` that this does not revoke, in seconds since the Unix epoch, if it is about `id`.
    pub fn end_for(self, id: &NodeId) -> Option<u64> {
        (self == Self::new(id, self.before)).then_some(self.before)
    }

    /// Whether this revokes a certificate of `id` with this `notBefore`, in seconds since the Unix epoch.
    pub fn covers(self, id: &NodeId, not_before: i64) -> bool {
        self.end_for(id).is_some_and(|end| not_before < end.cast_signed())
    }
}

/// Returns the time up to which these DER-encoded CRLs revoke all certificates of `id`, in seconds since the Unix epoch,
/// or 0. It does not check their signatures.
pub fn revoked_until(lists: &[impl AsRef<[u8]>], id: &NodeId) -> u64 {
    let mut until = 0;
    for (_, list) in lists.iter().filter_map(|der| CertificateRevocationList::from_der(der.as_ref()).ok()) {
        let revocations =
            list.iter_revoked_certificates().filter_map(|it| NodeRevocation::from_serial(it.raw_serial()));
        until = revocations.filter_map(|revocation| revocation.end_for(id)).fold(until, u64::max);
    }
    until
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
        if self.is_revoked(certificate, id) { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }

    /// Returns the trusted CAs, and which of them has signed this node's certificate. All have the same name, so only
    /// the signature tells.
    pub(super) fn authorities(&self, now: Now) -> Authorities {
        let algorithms = tidings_common::tls::server_provider().signature_verification_algorithms.all;
        let has_signed = |anchor: &&TrustAnchor<'static>| {
            let only = RootCertStore { roots: vec![(*anchor).clone()] };
            let at = time(now, Duration::ZERO);
            ParsedCertificate::try_from(&self.own)
                .and_then(|own| verify_server_cert_signed_by_trust_anchor(&own, &only, &[], at, algorithms))
                .is_ok()
        };
        let key = |anchor: &TrustAnchor<'_>| anchor.subject_public_key_info.to_vec();
        let anchors = &self.roots.roots;
        Authorities { trusted: anchors.iter().map(key).collect(), signer: anchors.iter().find(has_signed).map(key) }
    }

    /// Returns the expiry of this node's certificate. Uses a binary search from `now`, because rustls does not expose
    /// certificate fields.
    pub fn own_expiry(&self, now: Now) -> SystemTime {
        let Some(name) = server_name(&self.id) else { return SystemTime::UNIX_EPOCH };
        let valid = |later: u64| {
            let at = time(now, Duration::from_secs(later));
            self.chain.verify_server_cert(&self.own, &[], &name, &[], at).is_ok()
        };
        let mut good = 0;
        let mut bad = MAX_VALIDITY_SECS;
        while good + 1 < bad {
            let middle = good.midpoint(bad);
            if valid(middle) { good = middle } else { bad = middle }
        }
        now.wall_time() + Duration::from_secs(good)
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
        let nodes =
            dated.iter_revoked_certificates().filter_map(|entry| NodeRevocation::from_serial(entry.raw_serial()));
        let list =
            Arc::new(RevocationList { der: der.to_vec(), signed, parsed: parsed.into(), nodes: nodes.collect() });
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

    /// Whether this is the local node's certificate.
    pub fn is_own(&self, certificate: &CertificateDer<'_>) -> bool {
        *certificate == self.own
    }

    /// Whether a CRL revokes the local node's certificate.
    pub fn is_own_revoked(&self) -> bool {
        // This is polled, and most clusters never revoke a node.
        !self.lists.load().is_empty() && self.is_revoked(&self.own, &self.id)
    }

    /// Whether a CRL revokes a certificate of node `id`, or the certificate is malformed.
    pub fn is_revoked(&self, certificate: &CertificateDer<'_>, id: &NodeId) -> bool {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return true };
        let Ok((_, dated)) = X509Certificate::from_der(certificate) else { return true };
        let not_before = dated.validity().not_before.timestamp();
        self.lists.load().iter().any(|list| {
            // Fail closed if a CRL cannot be searched.
            list.parsed.find_serial(parsed.serial()).map_or(true, |found| found.is_some())
                || list.nodes.iter().any(|revocation| revocation.covers(id, not_before))
        })
    }

    /// Whether the issuer of this node's certificate signed the CRL.
    fn is_authentic(&self, der: &[u8], now: Now) -> bool {
        let list = CertificateRevocationListDer::from(der.to_vec());
        let provider = tidings_common::tls::server_provider();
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

/// Stands for the ID of a node that is known only by its address. Links verify the ID again after the TLS handshake.
pub(crate) const ANY_NODE: &str = "any.node";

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
