//! Key directories of nodes that obtain their keys without an operator copying files.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ring::hmac;
use rustls::pki_types::CertificateDer;
use tidings_cluster::key_dir::{CA, CERT, CRL, KEY, READ_TOKEN};
use tidings_cluster::{KeyDir, NodeId};
use tidings_common::clock::SystemClock;
use tidings_common::files::Staged;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::{Authority, CA_KEY, now, unix_seconds};
use super::error::PkiError;
use super::files::{io_error, make_dir, publish, read, remove, stage};
use super::generation::GENERATION;
use super::issuer::{Credentials, refresh};
use super::node_dirs::{SharedFiles, check_id, stage_node};
use super::pin;

/// Minimum length of a bootstrap secret. It is not stretched, so it must be random.
const MIN_SECRET_LEN: usize = 32;

impl Credentials {
    /// The certificate comes last, because it marks a directory as complete.
    fn files(&self) -> Vec<(&str, String)> {
        let mut files = vec![(CA, self.ca.clone())];
        files.extend(self.shared.files().map(|(name, text)| (name, text.to_owned())));
        files.extend(self.generation.as_ref().map(|generation| (GENERATION, generation.to_string())));
        files.extend(self.certificate.clone().map(|certificate| (CERT, certificate)));
        files
    }

    /// Writes the key directory of node `id`, after checking that the node can load it. `key` is PEM-encoded.
    pub fn install(&self, dir: &Path, id: &str, key: &str) -> Result<(), PkiError> {
        let others = self.files();
        let files: Vec<_> =
            [(KEY, key)].into_iter().chain(others.iter().map(|(name, text)| (*name, &**text))).collect();
        let mut staged = Staged::default();
        let made = staged.dir(dir, &files).map_err(io_error("write", dir))?;
        KeyDir::load(&made, &NodeId::from(id), &SystemClock::start())?;
        // They may be left over from another cluster.
        let mut absent =
            [CRL, READ_TOKEN, GENERATION].into_iter().filter(|name| files.iter().all(|(other, _)| other != name));
        absent.try_for_each(|name| remove(&dir.join(name)))?;
        publish(staged, dir)
    }

    /// Updates a key directory, keeping its private key. Returns the names of the changed files, separated by commas.
    pub fn update(mut self, dir: &Path, id: &str) -> Result<String, PkiError> {
        let is_changed =
            |(name, text): &(&str, String)| fs::read(dir.join(name)).map_or(true, |old| old != text.as_bytes());
        let changed = self.files().into_iter().filter(is_changed).map(|(name, _)| name).collect::<Vec<_>>().join(", ");
        if !changed.is_empty() {
            self.certificate = Some(self.certificate.map_or_else(|| read(&dir.join(CERT)), Ok)?);
            self.install(dir, id, &read(&dir.join(KEY))?)?;
        }
        Ok(changed)
    }
}

/// Renews the certificate of the node that has the CA in `dir`, if it is due. Returns what [`Credentials::update`] does.
pub fn renew_own(dir: &Path, id: &str, validity: Duration) -> Result<String, PkiError> {
    let own = dir.join(id);
    // A clock that is behind the CA's own creation has not been set yet.
    let is_future = |der: &CertificateDer<'_>| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, it)| it.validity().not_before.timestamp() > unix_seconds(now()).cast_signed())
    };
    if pin::certificates(&read(&dir.join(CA))?).iter().all(is_future) {
        return Ok(String::new());
    }
    let certificate = pin::certificates(&read(&own.join(CERT))?).into_iter().next();
    let certificate = certificate.ok_or_else(|| PkiError::NoCertificate(own.clone()))?;
    // This node's directory is the source of the shared keys, so it is never ahead of them.
    Credentials { generation: None, ..refresh(dir, id, &certificate, validity)? }.update(&own, id)
}

/// Derives the CA and the shared keys from `secret`, and issues a certificate for node `id`. Replaces existing keys.
///
/// All nodes with the same secret trust each other, so they need no issuer.
pub fn bootstrap(dir: &Path, secret: &[u8], id: &str, validity: Duration) -> Result<(), PkiError> {
    check_id(id)?;
    if secret.len() < MIN_SECRET_LEN {
        return Err(PkiError::ShortSecret(MIN_SECRET_LEN));
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let derive = |purpose: &str| hmac::sign(&key, format!("tidings bootstrap 1 {purpose}").as_bytes());
    let authority = Authority::from_seed(derive(CA_KEY).as_ref(), now())?;
    make_dir(dir)?;
    let mut staged = Staged::default();
    stage(&mut staged, &dir.join(CA), &authority.certificate)?;
    stage(&mut staged, &dir.join(CA_KEY), &authority.key)?;
    stage_node(dir, id, &authority, &SharedFiles::generate(derive), validity, &mut staged)?;
    remove(&dir.join(CRL))?;
    remove(&dir.join(id).join(CRL))?;
    publish(staged, dir)
}
