//! Proof of who is at the other end: none, or TLS with certificates on both sides.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::net::Stream;
use crate::NodeId;

/// rustls asks the socket for 4 KiB at a time.
const READ_AHEAD: usize = 64 << 10;

/// What a certificate proves about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityProof {
    /// The other side is that node.
    Proven,
    /// It is not, or no longer: the certificate is for another name or has expired.
    Unproven,
    /// The node was excluded from the cluster.
    Revoked,
}

/// Verifies that a certificate is that of a node: at the beginning of a connection, and again while it lasts.
pub type Verify = Arc<dyn Fn(&CertificateDer<'_>, &NodeId) -> IdentityProof + Send + Sync>;

/// How a link is secured.
#[derive(Clone)]
pub enum Security {
    /// Not at all: for private networks and tests.
    Plain,
    /// By TLS. Both configurations have to ask for a certificate of the other side.
    Tls {
        /// For connections that others open.
        server: Arc<rustls::ServerConfig>,
        /// For those that this node opens.
        client: Arc<rustls::ClientConfig>,
        /// The name in the certificate of a node.
        name: fn(&NodeId) -> String,
        /// What the certificate of the other side proves now.
        verify: Verify,
    },
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Plain) { "Plain" } else { "Tls" })
    }
}

/// A connection, and the certificate of the other side.
pub(super) struct Secured {
    pub(super) stream: Box<dyn Stream>,
    pub(super) certificate: Option<CertificateDer<'static>>,
}

impl Security {
    /// Secures a connection that this node has opened.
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

    /// Secures a connection that another node has opened.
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

    /// Whether the other side is the node that it says it is.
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

/// The error of TLS, if TLS itself refused the connection, on this side or the other.
pub(super) fn refusal(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|error| error.downcast_ref())
}

/// Closes a connection so that the other side can still read what was sent last: closing it with unread bytes would reset it.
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
