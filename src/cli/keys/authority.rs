//! The cluster's own certificate authority: the certificates of nodes, and the list of those that are revoked (RFC 5280).

use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevocationReason, RevokedCertParams,
    SerialNumber, date_time_ymd,
};

use super::error::KeysError;
use super::files::read;
use tidings_cluster::NodeId;
use tidings_cluster::key_dir::CA;
use tidings_cluster::peer_verifier::node_name;
use tidings_common::clock::{Clock, SystemClock};

/// The authority's private key.
pub(super) const CA_KEY: &str = "ca.key";
/// The private keys of the next and of the previous authority, during a rotation.
pub(super) const CA_NEXT_KEY: &str = "ca.next.key";
pub(super) const CA_OLD_KEY: &str = "ca.old.key";

/// How long the certificate of an authority is valid.
const AUTHORITY_DAYS: u32 = 20 * 365;
/// A clock of a node may be this much behind that of the machine that made its certificate.
pub(super) const EARLIER: Duration = Duration::from_secs(24 * 3600);
pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);
/// The year of an end date that means never (RFC 5280, section 4.1.2.5).
const NEVER: i32 = 9999;

/// Signs the certificates of nodes.
pub(super) struct Authority {
    /// Its certificate in PEM.
    pub(super) certificate: String,
    pub(super) key: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// A new authority, valid from `now` on, in time since the Unix epoch.
    pub(super) fn new(now: Duration) -> Result<Self, KeysError> {
        let key = KeyPair::generate()?;
        let mut certificate = params();
        set_validity(&mut certificate, now, DAY * AUTHORITY_DAYS);
        let (certificate, text) = (certificate.self_signed(&key)?.pem(), key.serialize_pem());
        Ok(Self { certificate, key: text, issuer: Issuer::new(params(), key) })
    }

    /// The authority whose private key is in the file `key` of `dir`. Nodes trust all certificates in `ca.pem`, so
    /// `certificate` is the whole file.
    pub(super) fn load(dir: &Path, key: &str) -> Result<Self, KeysError> {
        let (certificate, path) = (read(&dir.join(CA))?, dir.join(key));
        let text = read(&path)?;
        let key = KeyPair::from_pem(&text).map_err(|error| {
            KeysError::Usage(format!("{} was not created by tidings keys: {error}", path.display()))
        })?;
        Ok(Self { certificate, key: text, issuer: Issuer::new(params(), key) })
    }

    /// A certificate for a node that is valid for this long, and its private key, both PEM.
    pub(super) fn issue(&self, id: &NodeId, now: Duration, valid: Duration) -> Result<(String, String), KeysError> {
        let mut params = CertificateParams::new([node_name(id)])?;
        set_validity(&mut params, now, valid);
        params.serial_number = Some(serial());
        params.distinguished_name = name(id.as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        Ok((params.signed_by(&key, &self.issuer)?.pem(), key.serialize_pem()))
    }

    /// The list of the certificates with these serial numbers, as PEM. It does not expire: what is revoked stays revoked, and a
    /// cluster must not depend on getting a new list in time.
    pub(super) fn revocation_list(&self, serials: &[Vec<u8>], now: Duration) -> Result<String, KeysError> {
        let this_update = date_time_ymd(1970, 1, 1) + now;
        let revoked = |serial: &Vec<u8>| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: this_update,
            reason_code: Some(RevocationReason::KeyCompromise),
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(NEVER, 12, 31),
            // Greater than those of all earlier lists, also when this one is shorter.
            crl_number: SerialNumber::from(now.as_millis() as u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

/// The time since the Unix epoch.
pub(super) fn now() -> Duration {
    Duration::from_millis(SystemClock::start().now().wall_millis)
}

/// Always the same, so that an authority can be restored from its private key.
fn params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name("Tidings cluster authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// The private keys of all authorities that a node may trust.
pub(super) fn keys(dir: &Path) -> impl Iterator<Item = &'static str> {
    [CA_KEY, CA_NEXT_KEY, CA_OLD_KEY].into_iter().filter(move |name| dir.join(name).exists())
}

fn set_validity(params: &mut CertificateParams, now: Duration, valid: Duration) {
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(EARLIER);
    params.not_after = epoch + now + valid;
}

/// A random serial number, positive and without leading zeros (RFC 5280, section 4.1.2.2).
fn serial() -> SerialNumber {
    let mut bytes: [u8; 16] = rand::random();
    bytes[0] = bytes[0] & 0x7f | 0x40;
    SerialNumber::from_slice(&bytes)
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}
