//! Maps a credential to a user.

use std::sync::atomic::Ordering::Relaxed;

use tidings_accounting::Factors;
use tidings_api::UserAccess;
use tidings_common::clock::Now;
use tidings_protocol::InfoHash;
use tidings_tracker::access::Refusal;
use tidings_tracker::gate::{Channel, ClientCertificate, Credential};
use tidings_tracker::metadata::Index;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Private;
use super::tokens::KeyId;
use crate::directory::{User, UserIndex, passkey_digest};

/// Time after its expiry for which a credential can still report its last bytes, in seconds.
const FINAL_REPORT_SECONDS: u64 = 3 * 3600;

/// Reads the user and the key ID from a verified client certificate in DER. Returns `None` if it is malformed.
pub fn parse_certificate(der: &[u8]) -> Option<ClientCertificate> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let units = certificate.subject().iter_organizational_unit();
    let serial = units.filter_map(|unit| KeyId::parse(unit.as_str().ok()?)).map(|key_id| key_id.serial).min();
    Some(ClientCertificate {
        user: name.and_then(|name| name.parse().ok()).unwrap_or_default(),
        serial: serial.unwrap_or_default(),
    })
}

/// The bearer of an authentic credential.
#[derive(Default)]
pub(crate) struct Identity {
    /// `None` for the bearer of an invite token.
    pub user: Option<u32>,
    /// See [`User::incarnation`].
    pub incarnation: u32,
    /// The only torrent that the credential covers, if it is limited.
    pub scope: Option<InfoHash>,
    /// Why the bearer may do nothing but stop.
    pub restriction: Option<Refusal>,
    /// When the credential expires, in seconds since the Unix epoch.
    pub expires: Option<u64>,
    pub is_seed_only: bool,
    pub factors: Factors,
    pub download_slots: Option<u32>,
}

impl Identity {
    /// Whether the bearer still speaks for the user. Otherwise a thief could charge the user's account forever.
    pub(crate) fn may_report(&self, now: Now) -> bool {
        let is_recent = |at: u64| now.wall_millis / 1000 < at.saturating_add(FINAL_REPORT_SECONDS);
        !matches!(self.restriction, Some(Refusal::Revoked | Refusal::InvalidToken))
            && self.expires.is_none_or(is_recent)
    }
}

impl Private {
    /// Verifies a credential, and looks up what its bearer may do.
    pub(crate) fn authenticate(&self, credential: Credential<'_>, now: Now) -> Result<Identity, Refusal> {
        // The lost change may have been a ban or a revocation.
        if self.tables.is_damaged() {
            return Err(Refusal::Loading);
        }
        if self.is_excluded.load(Relaxed) {
            return Err(Refusal::Excluded);
        }
        let users = self.directory.users.snapshot();
        let identity = match credential {
            Credential::None => return Err(Refusal::NoCredential),
            Credential::Secret(_, Channel::Cleartext) if self.settings.require_tls => return Err(Refusal::TlsRequired),
            Credential::Secret(token, _) if token.contains(&b'.') => {
                self.verify_token(token, now).map_err(|refusal| self.unless_loading(refusal))?
            }
            Credential::Secret(passkey, _) => return self.verify_passkey(passkey, users.index(), now),
            Credential::Certificate(ClientCertificate { user, serial }) => {
                let restriction = self.is_revoked(user, serial).then_some(Refusal::Revoked);
                Identity { user: Some(user), restriction, ..Identity::default() }
            }
        };
        let Some(id) = identity.user else { return Ok(identity) };
        let user = users.index().find(id).ok_or_else(|| self.unless_loading(Refusal::UnknownUser))?;
        Ok(self.with_rights_of(user, identity))
    }

    fn verify_passkey(&self, passkey: &[u8], users: &UserIndex, now: Now) -> Result<Identity, Refusal> {
        let Some((id, grace, user)) = users.find_passkey(passkey_digest(passkey)) else {
            return Err(self.unless_loading(Refusal::UnknownPasskey));
        };
        let is_expired = grace.is_some_and(|grace| grace.has_ended(now.wall_millis));
        let identity = Identity {
            user: Some(id),
            restriction: is_expired.then_some(Refusal::ExpiredPasskey),
            expires: grace.map(|grace| grace.until / 1000),
            ..Identity::default()
        };
        Ok(self.with_rights_of(user, identity))
    }

    /// Adds the rights and restrictions of a user and of the user's group.
    fn with_rights_of(&self, user: &User, mut identity: Identity) -> Identity {
        identity.incarnation = user.incarnation;
        identity.factors = user.factors;
        identity.is_seed_only = user.access == UserAccess::SeedOnly;
        let mut is_disabled = user.access == UserAccess::Disabled;
        if let Some(id) = user.group {
            match self.directory.groups.snapshot().index().get(&id) {
                Some(group) => {
                    is_disabled |= group.is_disabled;
                    identity.factors = user.factors.best(group.factors);
                    identity.download_slots = group.download_slots;
                }
                None => is_disabled = true,
            }
        }
        if is_disabled && identity.restriction.is_none() {
            identity.restriction = Some(self.unless_loading(Refusal::Disabled));
        }
        identity
    }
}
