//! Messages between a node and the issuer.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidings_common::identity::{Label, Requirement};
use tidings_pki::{Credentials, TokenSecret};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// The version of these messages and of join tokens. `tests/formats/enrollment` has its samples.
pub(super) const VERSION: u16 = 1;
/// Covers the handshake, the request and the reply on a lossy intercontinental path.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_REQUEST_BYTES: u64 = 4 << 10;
/// Maximum size of a reply, most of which can be the revocation list.
pub(super) const MAX_REPLY_BYTES: u64 = 4 << 20;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Requests a first certificate for a P-256 public key. `local_ip` tells hosts behind one NAT apart.
    Join { secret: TokenSecret, node: String, public_key: Vec<u8>, local_ip: IpAddr, requirement: Requirement },
    /// Requests the current shared keys and, if it is due, a new certificate. Requires a client certificate.
    Refresh { node: String },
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
    /// The issuer's [`CLUSTER_WIDE_SETTINGS`](super::CLUSTER_WIDE_SETTINGS), as `section.key=value`.
    pub settings: Vec<String>,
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

pub(super) async fn read<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin), max_bytes: u64) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(max_bytes)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}
