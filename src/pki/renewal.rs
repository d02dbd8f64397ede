//! Node certificate renewal.

use std::path::Path;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tidings_cluster::key_dir::CERT;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::{Authority, CA_KEY, now};
use super::error::PkiError;
use super::node_dirs::{is_revoked, members, renew_node};

/// Renews the certificates of `nodes`, or of all unrevoked nodes if it is empty, and returns their IDs. A failure for
/// one node does not prevent the others from being renewed.
pub fn renew(dir: &Path, nodes: &[String], validity: Duration) -> Result<Vec<String>, PkiError> {
    let nodes = if nodes.is_empty() { members(dir)? } else { nodes.to_vec() };
    let authority = Authority::load(dir, CA_KEY)?;
    let renewed: Vec<_> = nodes.iter().map(|id| renew_node(dir, id, &authority, validity)).collect();
    renewed.into_iter().collect::<Result<(), _>>()?;
    Ok(nodes)
}

/// Like [`renew`], but only for certificates with at most a third of `validity` remaining.
pub fn renew_due(dir: &Path, nodes: &[String], validity: Duration) -> Result<Vec<String>, PkiError> {
    let soon = (now() + validity / 3).as_secs() as i64;
    let mut due = Vec::new();
    for id in if nodes.is_empty() { members(dir)? } else { nodes.to_vec() } {
        // Unreadable certificates are renewed too. Revoked nodes are only readmitted by an explicit renewal.
        if not_after(&dir.join(&id).join(CERT)).map_or(true, |end| end <= soon) && !is_revoked(dir, &id)? {
            due.push(id);
        }
    }
    if due.is_empty() { Ok(due) } else { renew(dir, &due, validity) }
}

/// Returns the expiry of the first certificate in a PEM file, in seconds since the Unix epoch.
fn not_after(path: &Path) -> anyhow::Result<i64> {
    let der = CertificateDer::from_pem_file(path)?;
    let (_, parsed) = X509Certificate::from_der(&der)?;
    Ok(parsed.validity().not_after.timestamp())
}
