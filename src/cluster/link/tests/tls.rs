//! Mutual TLS.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;

use super::*;

/// A certificate authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    /// Issues a certificate for `node` and returns its TLS configuration.
    fn security(&self, node: &str) -> Security {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name(&node.into())]).unwrap();
        let chain = vec![params.signed_by(&key, &self.issuer).unwrap().der().clone()];
        let key = || PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let roots = Arc::new(roots);
        let provider = tidings_common::tls::server_provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build().unwrap();
        let versions = [&rustls::version::TLS13];
        let server = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key())
            .unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key())
            .unwrap();
        Security::Tls { server: Arc::new(server), client: Arc::new(client), name, verify: verify() }
    }
}

fn name(node: &NodeId) -> String {
    format!("{node}.tidings.internal")
}

fn verify() -> Verify {
    Arc::new(|certificate, node| if names(certificate, node) { IdentityProof::Proven } else { IdentityProof::Unproven })
}

fn names(certificate: &CertificateDer<'_>, node: &NodeId) -> bool {
    // A substring match suffices, because rustls has verified the issuer.
    let name = name(node);
    certificate.windows(name.len()).any(|bytes| bytes == name.as_bytes())
}

pub(crate) fn secured(node: &str, security: Security) -> LinkConfig {
    let mut config = LinkConfig { security, ..config(node) };
    config.limits.rejected_backoff = SECOND / 20;
    config
}

/// Returns the configurations of two nodes with a common CA.
pub(crate) fn pair() -> [LinkConfig; 2] {
    let authority = Authority::new();
    ["a", "b"].map(|node| secured(node, authority.security(node)))
}

#[tokio::test]
async fn connects_with_common_ca() {
    let [a, b] = pair();
    let a = Node::start(a).await;
    let b = Node::start(b).await;
    let link = up(&a.links, b.target("b")).await;
    let long = vec![7; 900_000];
    for class in [Class::Request, Class::Bulk] {
        assert_eq!(
            link.call(class, &announces(b"who"), TEST_TIMEOUT).await,
            Ok(TrackerReply::Announces(ByteBuf::from("a")))
        );
        let reply = link.call(class, &announces(&long), TEST_TIMEOUT).await;
        assert_eq!(reply, Ok(TrackerReply::Announces(ByteBuf::from(long.clone()))));
    }
}

#[tokio::test]
async fn revocation_applies_before_the_periodic_check() {
    let [mut a, b] = pair();
    let is_listed = Arc::new(AtomicBool::new(false));
    let list = is_listed.clone();
    let by_list: Verify =
        Arc::new(move |_, _| if list.load(Relaxed) { IdentityProof::Revoked } else { IdentityProof::Proven });
    let Security::Tls { verify, .. } = &mut a.security else { panic!("the link is not secured") };
    *verify = by_list;
    let a = Node::start(a).await;
    let b = Node::start(b).await;
    let link = up(&a.links, b.target("b")).await;
    assert!(!link.is_revoked());

    tokio::time::pause();
    is_listed.store(true, Relaxed);
    a.links.reverify();
    tokio::time::sleep(SECOND / 100).await;
    assert!(link.is_revoked());
}

/// Waits until both nodes have seen the handshake fail, and returns the reason.
async fn refused(a: &Node, b: &Node) -> String {
    a.links.set_remote_nodes(&[b.target("b")]);
    until("the rejection arrives", || a.links.status()[0].refusal.is_some() && b.links.inbound().refused > 1).await;
    a.links.status().remove(0).refusal.unwrap()
}

#[tokio::test]
async fn both_sides_reject_foreign_ca() {
    let ours = Authority::new();
    let theirs = Authority::new();
    let b = Node::start(secured("b", ours.security("b"))).await;
    let a = Node::start(secured("a", theirs.security("a"))).await;
    let text = refused(&a, &b).await;
    assert!(text.starts_with("TLS: ") && text.contains("check the cluster's key files"), "{text}");

    // The client trusts the server but presents an untrusted certificate.
    let Security::Tls { client: foreign, .. } = theirs.security("a") else { panic!() };
    let mut trusting = rustls::ClientConfig::clone(&foreign);
    let Security::Tls { client, server, .. } = ours.security("a") else { panic!() };
    trusting = {
        let mut config = rustls::ClientConfig::clone(&client);
        config.client_auth_cert_resolver = trusting.client_auth_cert_resolver.clone();
        config
    };
    a.links.set_security(Security::Tls { server, client: Arc::new(trusting), name, verify: verify() });
    until("the TLS alert arrives", || a.links.status()[0].refusal.as_ref().is_some_and(|text| text.contains("alert")))
        .await;

    // A valid certificate restores the link.
    a.links.set_security(ours.security("a"));
    up(&a.links, b.target("b")).await;
}

#[tokio::test]
async fn rejects_certificate_of_another_node() {
    let authority = Authority::new();
    let b = Node::start(secured("b", authority.security("b"))).await;
    // The client presents another node's certificate.
    let a = Node::start(secured("a", authority.security("c"))).await;
    let text = refused(&a, &b).await;
    assert!(text.contains("certificate is not valid for node \"a\""), "{text}");
    // The server presents another node's certificate.
    let a = Node::start(secured("a", authority.security("a"))).await;
    let c = Node::start(secured("c", authority.security("b"))).await;
    a.links.set_remote_nodes(&[c.target("c")]);
    until("the rejection arrives", || a.links.status()[0].refusal.is_some()).await;
    // The client does not use TLS.
    let plain = Node::start(secured("p", Security::Plain)).await;
    plain.links.set_remote_nodes(&[b.target("b")]);
    until("the link is down", || b.links.inbound().refused > 4).await;
    assert!(!plain.links.link(&"b".into()).unwrap().is_connected(Class::Request));
}
