//! Maps a credential to a user.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;

use tidings_accounting::Factors;
use tidings_api::UserAccess;
use tidings_common::clock::Now;
use tidings_protocol::InfoHash;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Denial, Private};
use crate::metadata::Index;
use crate::tables::directory::{PasskeyDigest, Revoked, passkey_digest};

/// Time after its expiry for which a credential can still report its last bytes, in seconds.
const FINAL_REPORT_SECONDS: u64 = 3 * 3600;

/// What a client presents to identify itself.
#[derive(Clone, Copy)]
pub(crate) enum Credential<'a> {
    None,
    /// A passkey or, if it contains a dot, a token.
    Secret(&'a [u8]),
    Certificate(ClientCertificate),
}

impl<'a> Credential<'a> {
    pub(crate) fn in_url(path: &'a [u8], query: &'a [u8]) -> Self {
        tidings_protocol::private::credential(path, query).map_or(Self::None, Self::Secret)
    }
}

/// The relevant fields of a verified client certificate.
#[derive(Clone, Copy, Debug)]
pub struct ClientCertificate {
    /// The common name; zero, which no user has, if that is not a number.
    user: u32,
    /// Start of its validity, in seconds since the Unix epoch.
    issued: u64,
}

impl ClientCertificate {
    /// Parses a certificate in DER.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let issued = certificate.validity().not_before.timestamp().try_into().unwrap_or_default();
        Some(Self { user: name.and_then(|name| name.parse().ok()).unwrap_or_default(), issued })
    }
}

/// The holder of an authentic credential.
#[derive(Default)]
pub(super) struct Identity {
    /// `None` for the holder of an invite token.
    pub user: Option<u32>,
    /// The only torrent that the credential covers, if it is limited.
    pub scope: Option<InfoHash>,
    /// Why the holder may do nothing but stop.
    pub restriction: Option<Denial>,
    /// When the credential expires, in seconds since the Unix epoch.
    pub expires: Option<u64>,
    pub is_seed_only: bool,
    pub factors: Factors,
    pub download_slots: Option<u32>,
}

impl Identity {
    /// Whether the holder still speaks for the user. Otherwise a thief could charge the user's account forever.
    pub(super) fn may_report(&self, now: Now) -> bool {
        let is_recent = |at: u64| now.wall_millis / 1000 < at.saturating_add(FINAL_REPORT_SECONDS);
        !matches!(self.restriction, Some(Denial::Revoked | Denial::InvalidToken)) && self.expires.is_none_or(is_recent)
    }
}

impl Private {
    /// Verifies a credential, subject to the rate limit on guesses.
    pub(super) fn authenticate(&self, credential: Credential<'_>, ip: IpAddr, now: Now) -> Result<Identity, Denial> {
        if matches!(credential, Credential::Secret(_)) && !self.access.may_guess(ip, now.uptime) {
            return Err(Denial::TooManyGuesses);
        }
        self.identify(credential, ip, now)
    }

    pub(super) fn identify(&self, credential: Credential<'_>, ip: IpAddr, now: Now) -> Result<Identity, Denial> {
        let (users, mut holder) = (self.directory.users.snapshot(), None);
        let mut identity = match credential {
            Credential::None => return Err(Denial::NoCredential),
            Credential::Certificate(ClientCertificate { user, issued }) => {
                let restriction = self.is_revoked(user, issued).then_some(Denial::Revoked);
                Identity { user: Some(user), restriction, ..Identity::default() }
            }
            Credential::Secret(token) if token.contains(&b'.') => {
                self.verify_token(token, now.wall_millis / 1000).map_err(|denial| match denial {
                    Denial::InvalidToken => self.wrong_guess(denial, passkey_digest(token), ip, now),
                    denial => self.unless_loading(denial),
                })?
            }
            Credential::Secret(passkey) => {
                let digest = passkey_digest(passkey);
                let found = users.index().find_passkey(digest);
                let (id, expires, user) =
                    found.ok_or_else(|| self.wrong_guess(Denial::UnknownPasskey, digest, ip, now))?;
                holder = Some(user);
                let restriction = expires.filter(|at| *at <= now.wall_millis).map(|_| Denial::ExpiredPasskey);
                Identity {
                    user: Some(id),
                    restriction,
                    expires: expires.map(|millis| millis / 1000),
                    ..Identity::default()
                }
            }
        };
        let Some(id) = identity.user else { return Ok(identity) };
        let user = holder.or_else(|| users.index().get(&id)).ok_or_else(|| self.unless_loading(Denial::UnknownUser))?;
        (identity.factors, identity.is_seed_only) = (user.factors, user.access == UserAccess::SeedOnly);
        let mut is_disabled = user.access == UserAccess::Disabled;
        match user.group.map(|id| self.directory.groups.snapshot().index().get(&id).copied()) {
            Some(Some(group)) => {
                is_disabled |= group.is_disabled;
                (identity.factors, identity.download_slots) = (user.factors.best(group.factors), group.download_slots);
            }
            Some(None) => is_disabled = true,
            None => {}
        }
        identity.restriction = identity.restriction.or(is_disabled.then(|| self.unless_loading(Denial::Disabled)));
        Ok(identity)
    }

    pub(super) fn is_revoked(&self, user: u32, issued: u64) -> bool {
        self.directory.revocations.snapshot().index().get(&Revoked::User(user)).is_some_and(|at| issued <= *at)
    }

    /// Charges a wrong credential to its client, unless it is a repetition. A client with a revoked passkey repeats it
    /// for every torrent, and must not lock out the other users at its address.
    pub(super) fn wrong_guess(&self, denial: Denial, digest: PasskeyDigest, ip: IpAddr, now: Now) -> Denial {
        let (denial, fingerprint) = (self.unless_loading(denial), u128::from_be_bytes(*digest) as u64);
        let slot = &self.guesses[fingerprint as usize % self.guesses.len()];
        if denial != Denial::Loading && slot.swap(fingerprint, Relaxed) != fingerprint {
            self.access.charge_guess(ip, now.uptime);
        }
        denial
    }
}
