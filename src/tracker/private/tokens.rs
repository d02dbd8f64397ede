//! Announce tokens: JSON Web Tokens (RFC 7519) that are signed with HS256.
//!
//! A signing key is the HMAC of its own ID under a secret that all nodes have. The ID includes the end of the key's
//! period, so keys rotate without coordination and expire without a list.

use std::sync::LazyLock;

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{self, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tidings_api::{IssuedToken, TokenKey, TokenRequest};
use tidings_telemetry::outcome::Reason;

use super::authenticate::Identity;
use super::manage::{audit, parse_info_hash};
use super::{ManageError, Private};
use crate::access::Refusal;
use crate::metadata::{Index, Mutation};
use crate::tables::directory::{Revoked, TokenSecret};

/// The `sub` claim of an invite token.
const INVITE: &str = "invite";
const MAX_INVITE_SECONDS: u64 = 7 * 86_400;
const MAX_TOKEN_BYTES: usize = 1024;
/// Maximum time by which `iat` may lie ahead, in seconds. Such a token escapes a revocation of its user's tokens.
const CLOCK_SKEW_SECONDS: u64 = 60;
/// Time for a new secret to reach all nodes, in seconds. Until then, the previous one signs.
const PROPAGATION_SECONDS: u64 = 5;

/// Times are in seconds since the Unix epoch. RFC 7519 allows fractions.
#[derive(Deserialize, Serialize)]
struct Claims<Time> {
    sub: Subject,
    iat: Time,
    exp: Time,
    #[serde(skip_serializing_if = "Option::is_none")]
    nbf: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jti: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    info_hash: Option<String>,
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum Subject {
    Text(String),
    /// Not allowed by RFC 7519, but natural in PHP.
    Number(u32),
}

/// HS256 from ring, which is linked anyway. The providers of jsonwebtoken would add another cryptography library.
struct Hs256(hmac::Key);

impl Hs256 {
    fn new(algorithm: Algorithm, secret: &[u8]) -> jsonwebtoken::errors::Result<Box<Self>> {
        let key = (algorithm == Algorithm::HS256).then(|| hmac::Key::new(hmac::HMAC_SHA256, secret));
        Ok(Box::new(Self(key.ok_or(ErrorKind::InvalidAlgorithm)?)))
    }
}

impl Signer<Vec<u8>> for Hs256 {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        Ok(hmac::sign(&self.0, message).as_ref().to_vec())
    }
}

impl Verifier<Vec<u8>> for Hs256 {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        hmac::verify(&self.0, message, signature).map_err(|_| signature::Error::new())
    }
}

impl JwtSigner for Hs256 {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}

impl JwtVerifier for Hs256 {
    fn algorithm(&self) -> Algorithm {
        Algorithm::HS256
    }
}

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| Ok(Hs256::new(*algorithm, key.as_bytes())?),
    verifier_factory: |algorithm, key| Ok(Hs256::new(*algorithm, key.try_get_as_bytes()?)?),
    key_utils: KeyUtils::new_unimplemented(),
};

/// Checks only the signature, because times must come from the injected clock. Forcing it installs [`PROVIDER`].
static VALIDATION: LazyLock<Validation> = LazyLock::new(|| {
    let _ = PROVIDER.install_default();
    let mut validation = Validation::new(Algorithm::HS256);
    (validation.validate_exp, validation.validate_aud) = (false, false);
    validation.required_spec_claims.clear();
    validation
});

/// Returns the key as text, which every JWT library accepts as a secret.
fn derive_key(secret: &[u8; 32], key_id: &str) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), key_id.as_bytes()))
}

/// Verifies a token's signature with the secret that `find` returns. Also returns the end of the key's period.
fn decode(token: &[u8], find: impl FnOnce(u32) -> Option<[u8; 32]>) -> Result<(Claims<f64>, u64), Refusal> {
    let header =
        Some(token).filter(|it| it.len() <= MAX_TOKEN_BYTES).and_then(|it| jsonwebtoken::decode_header(it).ok());
    let key_id = header.and_then(|header| header.kid).ok_or(Refusal::InvalidToken)?;
    let parts =
        key_id.split_once('-').and_then(|(id, end)| Some((u32::from_str_radix(id, 16).ok()?, end.parse().ok()?)));
    let (secret_id, period_end) = parts.ok_or(Refusal::InvalidToken)?;
    let key = derive_key(&find(secret_id).ok_or(Refusal::InvalidToken)?, &key_id);
    let decoded =
        DecodingKey::from_secret(key.as_bytes()).and_then(|key| jsonwebtoken::decode(token, &key, &VALIDATION));
    Ok((decoded.map_err(|_| Refusal::InvalidToken)?.claims, period_end))
}

/// Parses an arbitrary token and arbitrary claims. Not part of the API.
#[doc(hidden)]
pub fn fuzz_token(input: &[u8]) {
    assert!(decode(input, |_| Some([7; 32])).is_err(), "a token was forged");
    let _ = serde_json::from_slice::<Claims<f64>>(input);
}

impl Private {
    /// `now` is in seconds since the Unix epoch.
    pub(super) fn verify_token(&self, token: &[u8], now: u64) -> Result<Identity, Refusal> {
        let (secrets, mut is_retired) = (self.directory.token_secrets.snapshot(), false);
        let (claims, period_end) = decode(token, |id| {
            let secret = secrets.index().get(&id)?;
            is_retired = secret.expires.is_some_and(|at| at <= now);
            Some(*secret.secret)
        })?;
        // The holder of a retired secret can sign any claim, so not even a `stopped` can be trusted.
        if is_retired {
            return Err(Refusal::Revoked);
        }
        let user = match claims.sub {
            Subject::Text(text) if text == INVITE => None,
            Subject::Text(text) => Some(text.parse().map_err(|_| Refusal::UnknownUser)?),
            Subject::Number(id) => Some(id),
        };
        let scope = claims.info_hash.map(|hash| hash.parse()).transpose().map_err(|_| Refusal::WrongTorrent)?;
        let (issued, expires) = (claims.iat as u64, claims.exp as u64);
        let max = self.settings.max_token_lifetime.as_secs();
        let max = if user.is_some() { max } else { max.min(MAX_INVITE_SECONDS) };
        if expires
            > issued.min(period_end.saturating_add(self.settings.token_key_rotation.as_secs())).saturating_add(max)
        {
            return Err(Refusal::TokenLifetime);
        }
        let is_listed = |id| self.directory.revocations.snapshot().index().get(&Revoked::Token(id)).is_some();
        let restriction = if claims.jti.is_some_and(is_listed) || user.is_some_and(|user| self.is_revoked(user, issued))
        {
            Some(Refusal::Revoked)
        } else if issued > now + CLOCK_SKEW_SECONDS || claims.nbf.is_some_and(|start| start as u64 > now) {
            Some(Refusal::InvalidToken)
        } else {
            (expires <= now).then_some(Refusal::ExpiredToken)
        };
        Ok(Identity { user, scope, restriction, expires: Some(expires), ..Identity::default() })
    }

    /// Returns the current signing key. Creates the first secret, which blocks on disk I/O.
    pub fn token_key(&self) -> Result<TokenKey, ManageError> {
        let (secrets, now) = (self.directory.token_secrets.snapshot(), self.unix_seconds());
        let usable = secrets.index().iter().filter(|(_, it)| it.expires.is_none_or(|at| at > now));
        let best = usable.max_by_key(|(id, it)| (it.signs_from <= now, it.expires.is_none(), it.signs_from, *id));
        let Some((id, secret)) = best else { return self.rotate_token_secret(0) };
        let period = self.settings.token_key_rotation.as_secs();
        let period_end = (now / period + 1) * period;
        let kid = format!("{id:08x}-{period_end}");
        let refresh_at = secret.expires.map_or(period_end, |_| period_end.min(now + PROPAGATION_SECONDS));
        Ok(TokenKey { alg: "HS256".into(), key: derive_key(&secret.secret, &kid), kid, refresh_at })
    }

    /// Replaces the secret. Tokens from earlier secrets expire within `grace_seconds`.
    pub fn rotate_token_secret(&self, grace_seconds: u64) -> Result<TokenKey, ManageError> {
        let (table, now, editing) = (&self.directory.token_secrets, self.unix_seconds(), self.editing.lock());
        let (expired, mut rows): (Vec<_>, Vec<_>) =
            table.snapshot().index().iter().cloned().partition(|(_, it)| it.expires.is_some_and(|at| at <= now));
        let deadline = now.saturating_add(grace_seconds);
        rows.iter_mut().for_each(|(_, it)| it.expires = Some(it.expires.map_or(deadline, |at| at.min(deadline))));
        let secret = rand::random::<[u8; 32]>().into();
        rows.push((rand::random(), TokenSecret { secret, signs_from: now + PROPAGATION_SECONDS, expires: None }));
        table.write(Mutation::Delete(expired.into_iter().map(|(id, _)| id).collect()), audit())?;
        table.write(Mutation::Put(rows), audit())?;
        drop(editing);
        tracing::info!(event = "token_secret_rotated", grace_seconds, "created a new secret for announce tokens");
        self.token_key()
    }

    /// Signs a token for a user, or an invite token.
    pub fn issue_token(&self, request: &TokenRequest) -> Result<IssuedToken, ManageError> {
        let user = request.user.as_deref().map(|user| self.find_user(user)).transpose()?.map(|(id, _)| id);
        let max = self.settings.max_token_lifetime.as_secs();
        let max = if user.is_some() { max } else { max.min(MAX_INVITE_SECONDS) };
        if !(1..=max).contains(&request.ttl_seconds) {
            return Err(ManageError::Lifetime(max));
        }
        let info_hash = request.info_hash.as_deref().map(parse_info_hash).transpose()?;
        if info_hash.is_some_and(|hash| self.torrent_verdict(&hash) == Some(Reason::UnregisteredTorrent)) {
            return Err(ManageError::UnknownTorrent);
        }
        if user.is_some_and(|user| self.user_verdict(user) == Some(Reason::DisabledUser)) {
            return Err(ManageError::DisabledUser);
        }
        let key = self.token_key()?;
        let now = self.unix_seconds();
        let id = hex::encode(rand::random::<[u8; 8]>());
        let claims = Claims {
            sub: Subject::Text(user.map_or_else(|| INVITE.into(), |id| id.to_string())),
            // A revocation covers its whole second.
            iat: now + u64::from(user.is_some_and(|user| self.is_revoked(user, now))),
            exp: now + request.ttl_seconds,
            nbf: None,
            jti: Some(id.clone()),
            info_hash: info_hash.map(|hash| hash.to_string()),
        };
        LazyLock::force(&VALIDATION);
        let header = Header { typ: None, kid: Some(key.kid), ..Header::default() };
        let token = EncodingKey::from_secret(key.key.as_bytes())
            .and_then(|key| jsonwebtoken::encode(&header, &claims, &key))?;
        Ok(IssuedToken { token, id, expires_at: claims.exp })
    }

    /// Revokes tokens, and forgets the revocations of single tokens that have certainly expired.
    pub fn revoke(&self, subject: Revoked) -> Result<(), ManageError> {
        let (table, now) = (&self.directory.revocations, self.unix_seconds());
        let oldest =
            now.saturating_sub((self.settings.max_token_lifetime + 2 * self.settings.token_key_rotation).as_secs());
        let snapshot = table.snapshot();
        let expired = snapshot.index().iter().filter(|(it, at)| matches!(it, Revoked::Token(_)) && *at < oldest);
        table.write(Mutation::Delete(expired.take(1024).map(|(it, _)| it.clone()).collect()), audit())?;
        // Covers a token that was issued in the same second as an earlier revocation.
        let at = snapshot.index().get(&subject).map_or(now, |earlier| now.max(earlier + 1));
        Ok(table.write(Mutation::Put(vec![(subject, at)]), audit()).map(drop)?)
    }
}
