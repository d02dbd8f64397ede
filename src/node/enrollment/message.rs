//! Messages between a node and the issuer, and the join token with which they begin.
//!
//! The text form of a token is `tidings1-` and, in Base64, the CA pin, the secret, the address and a checksum.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidings_common::identity::{Label, Requirement};
use tidings_pki::{Credentials, NewerKeys, Pin, TokenSecret};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The version of these messages. `tests/formats/enrollment` has its samples.
pub(super) const VERSION: u16 = 2;
const TOKEN_VERSION: u16 = 1;
/// Covers the handshake, the request and the reply on a lossy intercontinental path.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for the largest access lists at 100 kB/s.
pub(super) const LISTS_TIMEOUT: Duration = Duration::from_mins(30);
pub(super) const MAX_LISTS_BYTES: u64 = 1 << 30;
pub(super) const MAX_REQUEST_BYTES: u64 = 4 << 10;
/// Maximum size of a reply or of a member's request, most of which can be the revocation list.
pub(super) const MAX_REPLY_BYTES: u64 = 4 << 20;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Requests a first certificate for a P-256 public key. `local_ip` tells hosts behind one NAT apart.
    Join { secret: TokenSecret, node: String, public_key: Vec<u8>, local_ip: IpAddr, requirement: Requirement },
    /// Requests the current shared keys and, if it is due, a new certificate. Requires a client certificate.
    Refresh { node: String },
    /// Like `Refresh`, but first gives a restored issuer the keys that it has forgotten, and the revocation lists in DER,
    /// so that it does not pass them to a node that was revoked.
    Return { node: String, keys: NewerKeys, revocations: Vec<Vec<u8>> },
}

/// The error is a message for the operator.
pub(super) type Reply = Result<Enrollment, String>;

#[derive(Deserialize, Serialize)]
pub struct Enrollment {
    pub credentials: Credentials,
    /// The cluster's identity and mode.
    #[serde(rename = "site")]
    pub label: Label,
    /// Gossip addresses of current members.
    pub seeds: Vec<String>,
    /// The hosts of all members, also of those that are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<IpAddr>,
    /// The issuer's settings that nodes compare, as `section.key=value`.
    pub settings: Vec<String>,
    /// The encoded access lists, for a joining host. They follow the reply, up to the end of the stream.
    #[serde(skip)]
    pub lists: Vec<u8>,
}

/// Returns the name by which both sides agree on a version in the TLS handshake (ALPN, RFC 7301).
pub(super) fn protocol_name(version: u16) -> Vec<u8> {
    format!("tidings-enrollment/{version}").into_bytes()
}

pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

pub(super) async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncBufRead + Unpin),
    max_bytes: u64,
) -> io::Result<T> {
    let mut line = Vec::new();
    stream.take(max_bytes).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

/// Precedes the version.
const PREFIX: &str = "tidings";

/// Everything that a host needs to find the issuer, authenticate it, and authenticate to it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The issuer's `host:port`.
    pub address: String,
    pub pin: Pin,
    pub secret: TokenSecret,
}

/// Never includes the input, which may be most of a valid token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "not a join token: it must start with {PREFIX}{TOKEN_VERSION}-; create one with `tidings cluster token create`"
    )]
    Prefix,
    #[error(
        "the join token has version {0}, and this release supports up to {TOKEN_VERSION}; upgrade Tidings on this host"
    )]
    Newer(u16),
    #[error("the join token is incomplete or mistyped; copy it again")]
    Corrupt,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&self.pin[..], &self.secret, self.address.as_bytes()].concat();
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        write!(f, "{PREFIX}{TOKEN_VERSION}-{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(TokenError::Prefix)?;
        let (version, encoded) = rest.split_once('-').ok_or(TokenError::Prefix)?;
        match version.parse::<u16>() {
            Ok(TOKEN_VERSION) => {}
            Ok(version) if version > TOKEN_VERSION => return Err(TokenError::Newer(version)),
            _ => return Err(TokenError::Prefix),
        }
        let decode = || {
            let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
            let (body, _) =
                bytes.split_last_chunk().filter(|(body, sum)| crc32fast::hash(body).to_be_bytes() == **sum)?;
            let (&pin, rest) = body.split_first_chunk()?;
            let (&secret, address) = rest.split_first_chunk()?;
            Some(Self { address: str::from_utf8(address).ok()?.to_owned(), pin, secret })
        };
        decode().ok_or(TokenError::Corrupt)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_a_newer_version() {
        assert_eq!("tidings9-anything".parse::<JoinToken>().err(), Some(TokenError::Newer(9)));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn round_trips_and_detects_truncation(address in "[a-z0-9.:]{1,40}", pin: Pin, secret: TokenSecret, cut in 1usize..60) {
            let token = JoinToken { address, pin, secret };
            let text = token.to_string();
            let padded = format!(" {text}\n");
            prop_assert!(padded.parse() == Ok(token));
            prop_assert!(text[..text.len() - cut].parse::<JoinToken>() == Err(TokenError::Corrupt));
        }

        #[test]
        fn rejects_arbitrary_text(text in "(tidings1-)?[ -~]{0,120}") {
            prop_assert!(text.parse::<JoinToken>().is_err());
        }
    }
}
