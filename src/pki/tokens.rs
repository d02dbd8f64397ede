//! The `tokens.json` ledger of join tokens. It holds only the digests of their secrets.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::authority::{MAX_CLOCK_SKEW, now, unix_seconds};
use super::error::PkiError;
use super::files::{io_error, replace};

pub(super) const TOKENS: &str = "tokens.json";
const ID_LEN: usize = 8;
/// Time by which the clock may be set back after the creation of a token.
const TOLERATED_STEP: Duration = Duration::from_hours(1);

pub type TokenSecret = [u8; 16];

/// A join token, without its secret.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TokenRecord {
    /// SHA-256 of the secret, in hexadecimal.
    digest: String,
    pub(super) created_unix_seconds: u64,
    pub expires_unix_seconds: u64,
    pub revoked: bool,
    /// ID and host of each node that has joined with this token. Only that host may repeat the join.
    pub joins: Vec<(String, JoiningHost)>,
}

/// The addresses of a joining host. They differ behind a NAT.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct JoiningHost {
    /// As seen by the issuer.
    pub source: IpAddr,
    /// As reported by the host.
    pub local: IpAddr,
}

impl TokenRecord {
    /// A short identifier that does not reveal the secret.
    pub fn id(&self) -> &str {
        self.digest.get(..ID_LEN).unwrap_or_default()
    }

    /// Returns the IDs of the nodes that have joined with this token, oldest join first.
    pub fn nodes(&self) -> Vec<&str> {
        self.joins.iter().map(|(id, _)| id.as_str()).collect()
    }

    pub fn expires(&self) -> humantime::Rfc3339Timestamp {
        humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(self.expires_unix_seconds))
    }

    pub fn is_expired(&self) -> bool {
        self.expires_unix_seconds <= unix_seconds(now())
    }

    /// Whether it was created under a clock that was ahead of the present one, which would stretch its lifetime.
    pub(super) fn is_from_future(&self) -> bool {
        self.created_unix_seconds > unix_seconds(now() + TOLERATED_STEP)
    }

    pub(super) fn has_secret(&self, secret: &TokenSecret) -> bool {
        // The time of this comparison reveals only a digest.
        self.digest == secret_digest(secret)
    }
}

fn secret_digest(secret: &TokenSecret) -> String {
    hex::encode(digest(&SHA256, secret))
}

/// Lists the tokens, oldest first.
pub fn read_tokens(dir: &Path) -> Result<Vec<TokenRecord>, PkiError> {
    let path = dir.join(TOKENS);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        json => {
            let tokens = json.and_then(|json| Ok(serde_json::from_slice(&json)?));
            tokens.map_err(io_error("read", &path))
        }
    }
}

pub(super) fn write_tokens(dir: &Path, tokens: &[TokenRecord]) -> Result<(), PkiError> {
    // Expired tokens stay for a while, because the clock may be ahead, and so that they are not reported as unknown.
    let is_kept = |token: &&TokenRecord| token.expires_unix_seconds > unix_seconds(now() - MAX_CLOCK_SKEW);
    let kept: Vec<_> = tokens.iter().filter(is_kept).collect();
    replace(&dir.join(TOKENS), &format!("{:#}\n", serde_json::json!(kept)))
}

/// Records a new token that is valid for `ttl`, and returns it with its secret.
pub fn create_token(dir: &Path, ttl: Duration) -> Result<(TokenRecord, TokenSecret), PkiError> {
    let secret = rand::random();
    let expires_unix_seconds = unix_seconds(now() + ttl);
    let record = TokenRecord {
        digest: secret_digest(&secret),
        created_unix_seconds: unix_seconds(now()),
        expires_unix_seconds,
        revoked: false,
        joins: Vec::new(),
    };
    write_tokens(dir, &[read_tokens(dir)?, vec![record.clone()]].concat())?;
    Ok((record, secret))
}

/// Revokes a token. Nodes that have joined with it are not affected.
pub fn revoke_token(dir: &Path, id: &str) -> Result<(), PkiError> {
    let mut tokens = read_tokens(dir)?;
    let token = tokens.iter_mut().find(|token| token.id() == id);
    token.ok_or_else(|| PkiError::UnknownToken(id.to_owned()))?.revoked = true;
    write_tokens(dir, &tokens)
}

/// Revokes the valid tokens that a node has joined with, because its host still has them. Returns those tokens.
pub(super) fn revoke_tokens_of(dir: &Path, node: &str) -> Result<Vec<TokenRecord>, PkiError> {
    revoke_tokens(dir, |token| token.nodes().iter().any(|joined| joined.eq_ignore_ascii_case(node)))
}

/// Revokes all valid tokens, and returns them.
pub fn revoke_all_tokens(dir: &Path) -> Result<Vec<TokenRecord>, PkiError> {
    revoke_tokens(dir, |_| true)
}

fn revoke_tokens(dir: &Path, is_affected: impl Fn(&TokenRecord) -> bool) -> Result<Vec<TokenRecord>, PkiError> {
    let mut tokens = read_tokens(dir)?;
    let mut revoked = Vec::new();
    // A token that seems to have expired is valid again if the clock is ahead.
    for token in tokens.iter_mut().filter(|token| !token.revoked && is_affected(token)) {
        token.revoked = true;
        revoked.push(token.clone());
    }
    if !revoked.is_empty() {
        write_tokens(dir, &tokens)?;
    }
    revoked.retain(|token| !token.is_expired());
    Ok(revoked)
}
