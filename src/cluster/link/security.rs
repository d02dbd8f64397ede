//! Link authentication by mutual TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::net::Stream;
use crate::NodeId;

/// Read buffer size. Unbuffered, rustls reads only 4 KiB per system call.
const READ_AHEAD: usize = 64 << 10;

/// Result of verifying a node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityProof {
    /// The certificate is valid for the node.
    Proven,
    /// The certificate is missing, expired, untrusted or issued to another node.
    Unproven,
    /// The node was excluded from the cluster.
    Revoked,
}

/// Verifies a node's certificate. Called during the handshake and periodically afterwards.
pub type Verify = Arc<dyn Fn(&CertificateDer<'_>, &NodeId) -> IdentityProof + Send + Sync>;

/// Transport security of links.
#[derive(Clone)]
pub enum Security {
    /// No encryption or authentication. For private networks and tests.
    Plain,
    /// Mutual TLS. Both configurations must require a remote certificate.
    Tls {
        /// Configuration for inbound connections.
        server: Arc<rustls::ServerConfig>,
        /// Configuration for outbound connections.
        client: Arc<rustls::ClientConfig>,
        /// Maps a node id to the DNS name in its certificate.
        name: fn(&NodeId) -> String,
        verify: Verify,
    },
}

/// A stream and, with TLS, the remote certificate.
pub(super) struct Secured {
    pub(super) stream: Box<dyn Stream>,
    pub(super) certificate: Option<CertificateDer<'static>>,
}

impl Security {
    /// Secures an outbound connection.
    pub(super) async fn connect(&self, stream: Box<dyn Stream>, to: &NodeId) -> io::Result<Secured> {
        let Self::Tls { client, name, .. } = self else {
            return Ok(Secured { stream, certificate: None });
        };
        let name = ServerName::try_from(name(to)).map_err(io::Error::other)?;
        let stream = BufReader::with_capacity(READ_AHEAD, stream);
        let stream = TlsConnector::from(client.clone()).connect(name, stream).await?;
        let certificate = first(stream.get_ref().1.peer_certificates());
        Ok(Secured { stream: Box::new(stream), certificate })
    }

    /// Secures an inbound connection.
    pub(super) async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<Secured> {
        let Self::Tls { server, .. } = self else {
            return Ok(Secured { stream, certificate: None });
        };
        let stream = BufReader::with_capacity(READ_AHEAD, stream);
        match TlsAcceptor::from(server.clone()).accept(stream).into_fallible().await {
            Ok(stream) => {
                let certificate = first(stream.get_ref().1.peer_certificates());
                Ok(Secured { stream: Box::new(stream), certificate })
            }
            Err((error, stream)) => {
                linger(stream).await;
                Err(error)
            }
        }
    }

    /// Verifies the remote node's claimed identity.
    pub(super) fn identify(&self, certificate: Option<&CertificateDer<'_>>, node: &NodeId) -> IdentityProof {
        match self {
            Self::Plain => IdentityProof::Proven,
            Self::Tls { verify, .. } => {
                certificate.map_or(IdentityProof::Unproven, |certificate| verify(certificate, node))
            }
        }
    }
}

fn first(chain: Option<&[CertificateDer<'static>]>) -> Option<CertificateDer<'static>> {
    chain.and_then(|chain| chain.first()).cloned()
}

/// Extracts the TLS error if either side rejected the TLS handshake.
pub(super) fn refusal(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|error| error.downcast_ref())
}

/// Drains the stream before closing it. Closing with unread data sends a reset, which could discard our last frame.
pub(super) async fn linger(mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin) {
    let _ = tokio::time::timeout(Duration::from_secs(1), async {
        stream.shutdown().await?;
        let mut ignored = [0; 1024];
        for _ in 0..64 {
            if stream.read(&mut ignored).await? == 0 {
                break;
            }
        }
        io::Result::Ok(())
    })
    .await;
}
