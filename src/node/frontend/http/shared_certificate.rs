//! A certificate that all nodes share. Nodes exchange it like access lists, sealed with a key derived from the
//! cluster's secret, so that a copy of the lists does not reveal the private key.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use chacha20poly1305::aead::Aead;
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate};

use super::tls::{Tls, TlsError, parse_pair};
use crate::access::shared::{ChangeLog, ChangeRequest, Entries, ListAction, ListName, LogError};

/// Bytes of a nonce.
const NONCE: usize = 24;

/// The certificate of HTTPS announces, and the changes that bring it from node to node.
pub struct SharedCertificate {
    log: Arc<ChangeLog>,
    cipher: XChaCha20Poly1305,
}

/// What is sealed, both PEM.
#[derive(Deserialize, Serialize)]
struct Pair {
    chain: String,
    key: String,
}

/// What clients see of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The names that it is for.
    pub names: Vec<String>,
    /// In seconds since the Unix epoch.
    pub not_before: i64,
    /// In seconds since the Unix epoch.
    pub not_after: i64,
    /// The certificate itself in PEM, without the rest of its chain.
    pub certificate: String,
}

/// Why a certificate cannot be shared.
#[derive(Debug, thiserror::Error)]
pub enum ShareError {
    #[error(transparent)]
    Pair(#[from] TlsError),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl SharedCertificate {
    /// `secret` is the same on all nodes.
    pub fn new(secret: &[u8], log: Arc<ChangeLog>) -> Self {
        let mut key = [0; 32];
        let seed = Salt::new(HKDF_SHA256, b"tidings").extract(secret);
        // One hash is as long as the key.
        let expanded = seed.expand(&[b"shared certificate"], HKDF_SHA256).and_then(|okm| okm.fill(&mut key));
        debug_assert!(expanded.is_ok());
        Self { log, cipher: XChaCha20Poly1305::new(&key.into()) }
    }

    /// Serves this certificate chain, with its private key, on all nodes from now on. Both are PEM.
    ///
    /// # Errors
    /// See [`ShareError`].
    pub fn share(&self, chain: String, key: String, author: String, reason: String) -> Result<(), ShareError> {
        parse_pair(&chain, &key)?;
        let malformed = || TlsError::Shared("it is too long".into());
        let plain = rmp_serde::to_vec(&Pair { chain, key }).map_err(|_| malformed())?;
        let nonce: [u8; NONCE] = rand::random();
        let sealed = self.cipher.encrypt(XNonce::from_slice(&nonce), &plain[..]).map_err(|_| malformed())?;
        let entries = Entries::Sealed(vec![hex::encode([&nonce[..], &sealed].concat())]);
        let request =
            ChangeRequest { list: ListName::Certificate, action: ListAction::Replace, entries, author, reason };
        self.log.change(request, rand::random(), false)?;
        Ok(())
    }

    /// The certificate that the nodes share, if they do.
    pub fn info(&self) -> Option<CertificateInfo> {
        let certificate = self.open(&self.log.lists().certificate()?)?;
        let own = certificate.cert.first()?;
        let (_, parsed) = X509Certificate::from_der(own).ok()?;
        let names = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
            _ => None,
        });
        let text = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        };
        let [not_before, not_after] =
            [parsed.validity().not_before, parsed.validity().not_after].map(|time| time.timestamp());
        let names = names.into_iter().flatten().filter_map(text).collect();
        Some(CertificateInfo { names, not_before, not_after, certificate: to_pem(own) })
    }

    fn open(&self, sealed: &str) -> Option<CertifiedKey> {
        let bytes = hex::decode(sealed).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE>()?;
        let plain = self.cipher.decrypt(XNonce::from_slice(nonce), sealed).ok()?;
        let Pair { chain, key } = rmp_serde::from_slice(&plain).ok()?;
        parse_pair(&chain, &key).ok()
    }

    /// The worker `shared-certificate`: serves each new certificate, until `stop` turns true.
    pub async fn serve(self: Arc<Self>, tls: Arc<Tls>, mut stop: watch::Receiver<bool>) {
        let (mut changes, mut served) = (self.log.digest(), None);
        loop {
            changes.borrow_and_update();
            // This blocks while a change is being written to disk.
            let log = self.log.clone();
            let Ok(shared) = spawn_blocking(move || log.lists().certificate()).await else { return };
            if shared != served {
                match shared.as_deref().and_then(|sealed| self.open(sealed)) {
                    Some(certificate) => tls.serve(certificate),
                    None => tracing::error!(
                        worker = "shared-certificate",
                        "the certificate that the nodes share cannot be read: do all of them have the same secret?"
                    ),
                }
                served = shared;
            }
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// A certificate as PEM (RFC 7468). What an operator has shared could contain more than certificates.
fn to_pem(certificate: &[u8]) -> String {
    let text = STANDARD.encode(certificate);
    let lines = text.as_bytes().chunks(64).flat_map(|line| [String::from_utf8_lossy(line), "\n".into()]);
    format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn a_certificate_survives_pem() {
        let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let text = to_pem(pair.cert.der());
        assert_eq!(CertificateDer::from_pem_slice(text.as_bytes()).unwrap(), *pair.cert.der());
        assert!(text.lines().all(|line| line.len() <= 64), "{text}");
    }
}
