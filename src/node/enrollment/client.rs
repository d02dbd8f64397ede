//! Requests to the issuer.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use rcgen::KeyPair;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WantsClientCert, verify_server_name};
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, ClientConfig, ConfigBuilder};
use tidings_cluster::key_dir::{CA, CERT, KEY};
use tidings_common::identity::Requirement;
use tidings_common::tls::{read_certificates, read_key};
use tidings_pki::{ISSUER_NAME, Pin, pin};
use tidings_tracker::net::families::{default_route_ip, source_ip};
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::message::{
    self, EXCHANGE_TIMEOUT, Enrollment, JoinToken, LISTS_TIMEOUT, MAX_LISTS_BYTES, MAX_REPLY_BYTES, Reply, Request,
    VERSION,
};

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot reach the issuer at {address} ({error}); check that its node is running and the port is open")]
    Unreachable { address: String, error: io::Error },
    #[error(
        "the issuer at {address} uses {family}, but this host has no {family} route; all nodes of a cluster must use the \
         same address family, so give this host an {family} address"
    )]
    Family { address: String, family: &'static str },
    #[error("the server at {0} is not this token's issuer: it is another service or cluster, or the CA was replaced")]
    WrongAuthority(String),
    #[error("TLS handshake with the issuer at {address} failed: {error}")]
    Handshake { address: String, error: rustls::Error },
    #[error("the issuer at {0} does not support enrollment protocol version {VERSION}; upgrade the older node")]
    Version(String),
    #[error("the issuer refused: {0}")]
    Refused(String),
    #[error("cannot read the node's keys: {0}")]
    Keys(io::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// Requests a certificate for `key`, if the cluster meets `requirement`. Also returns this host's address on the route
/// to the issuer.
pub async fn join(
    token: &JoinToken,
    node: &str,
    key: &KeyPair,
    requirement: Requirement,
) -> Result<(Enrollment, IpAddr), ClientError> {
    let secret = token.secret;
    let node = node.to_owned();
    let public_key = key.public_key_raw().into();
    let request = |local_ip| Request::Join { secret, node, public_key, local_ip, requirement };
    exchange(&token.address, tls_config(vec![token.pin])?.with_no_client_auth(), request).await
}

/// Sends a request for the current credentials of the node whose key directory is `dir`.
pub(super) async fn refresh(address: &str, dir: &Path, request: Request) -> Result<Enrollment, ClientError> {
    let certificates = |name| read_certificates(&dir.join(name)).map_err(ClientError::Keys);
    let pins = certificates(CA)?.iter().filter_map(pin::of_certificate).collect();
    let key = read_key(&dir.join(KEY)).map_err(ClientError::Keys)?;
    let config = tls_config(pins)?.with_client_auth_cert(certificates(CERT)?, key)?;
    Ok(exchange(address, config, |_| request).await?.0)
}

async fn exchange(
    address: &str,
    mut config: ClientConfig,
    request: impl FnOnce(IpAddr) -> Request,
) -> Result<(Enrollment, IpAddr), ClientError> {
    config.alpn_protocols = vec![message::protocol_name(VERSION)];
    let mut addrs = Vec::new();
    let exchange = async {
        addrs.extend(lookup_host(address).await?);
        let stream = TcpStream::connect(&addrs[..]).await?;
        let local = stream.local_addr()?.ip();
        let name = ServerName::try_from(ISSUER_NAME).map_err(io::Error::other)?;
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        message::write(&mut stream, &request(local)).await?;
        let mut stream = BufReader::new(stream);
        Ok::<_, io::Error>((message::read::<Reply>(&mut stream, MAX_REPLY_BYTES).await?, local, stream))
    };
    let with_lists = async {
        let (mut reply, local, stream): (_, _, BufReader<_>) = timeout(EXCHANGE_TIMEOUT, exchange).await??;
        if let Ok(enrollment) = &mut reply {
            timeout(LISTS_TIMEOUT, stream.take(MAX_LISTS_BYTES).read_to_end(&mut enrollment.lists)).await??;
        }
        Ok((reply, local))
    };
    let result = with_lists.await;
    let address = address.to_owned();
    let (reply, local) = result.map_err(|error: io::Error| match error.downcast() {
        Ok(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            ClientError::WrongAuthority(address)
        }
        Ok(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => ClientError::Version(address),
        Ok(error) => ClientError::Handshake { address, error },
        Err(error) => match missing_family(&addrs) {
            Some(family) => ClientError::Family { address, family },
            None => ClientError::Unreachable { address, error },
        },
    })?;
    Ok((reply.map_err(ClientError::Refused)?, local))
}

/// Returns the family of the issuer's addresses if this host can reach only the other one.
fn missing_family(addrs: &[SocketAddr]) -> Option<&'static str> {
    let has_ipv4 = default_route_ip()?.is_ipv4();
    let is_missing = |addr: &SocketAddr| addr.is_ipv4() != has_ipv4 && source_ip(addr.ip()).is_none();
    (!addrs.is_empty() && addrs.iter().all(is_missing)).then_some(if has_ipv4 { "IPv6" } else { "IPv4" })
}

fn tls_config(pins: Vec<Pin>) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
    let provider = tidings_common::tls::server_provider();
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(pin_verifier(pins)))
}

/// Accepts a server whose chain includes a pinned CA that has signed its certificate.
fn pin_verifier(pins: Vec<Pin>) -> Arc<dyn ServerCertVerifier> {
    tidings_common::tls::server_verifier(move |leaf, chain, name, _| {
        pin::verify(leaf, chain, &pins)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)
    })
}

#[cfg(test)]
mod tests {
    use tidings_pki as pki;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::enrollment::server;

    #[tokio::test]
    async fn reports_an_issuer_of_a_newer_version() {
        let dir = tempfile::tempdir().unwrap();
        pki::ensure(dir.path(), &["a".into()]).unwrap();
        let mut newer = server::tls_config(dir.path()).unwrap();
        newer.alpn_protocols = vec![message::protocol_name(VERSION + 1)];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let issuer = async {
            let (stream, _) = listener.accept().await.unwrap();
            assert!(TlsAcceptor::from(Arc::new(newer)).accept(stream).await.is_err());
        };
        let node_dir = dir.path().join("a");
        let ((), result) = tokio::join!(issuer, refresh(&address, &node_dir, Request::Refresh { node: "a".into() }));
        assert!(matches!(result, Err(ClientError::Version(_))), "{:?}", result.err());
    }

    #[test]
    fn accepts_only_the_issuer_of_the_pinned_authority() {
        let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [ours, theirs] = [ours.path(), theirs.path()];
        for dir in [ours, theirs] {
            pki::ensure(dir, &["a".into()]).unwrap();
        }
        let verifier = pin_verifier(vec![pki::current_pin(ours).unwrap()]);
        let accepts = |chain: &str| {
            let chain = pin::certificates(chain);
            let name = ISSUER_NAME.try_into().unwrap();
            verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], rustls::pki_types::UnixTime::now()).is_ok()
        };
        let read = |name: &str| std::fs::read_to_string(ours.join(name)).unwrap();
        assert!(accepts(&pki::issuer_identity(ours).unwrap().0));
        assert!(!accepts(&(pki::issuer_identity(theirs).unwrap().0 + &read(CA))), "signed by another CA");
        assert!(!accepts(&(read("a/node.pem") + &read(CA))), "an ordinary member");
    }
}
