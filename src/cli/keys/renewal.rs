//! New certificates for nodes, before the old ones expire.

use std::path::Path;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::{Authority, CA_KEY, DAY, now};
use super::error::KeysError;
use super::node_dirs::{is_revoked, members, renew_node};
use tidings_cluster::key_dir::CERT;

/// Makes new certificates for these nodes, or for all members, and returns what the operator has to do then. If one fails, the
/// others are still renewed.
pub(super) fn renew(dir: &Path, nodes: &[String], valid: Duration) -> Result<String, KeysError> {
    let nodes = if nodes.is_empty() { members(dir)? } else { nodes.to_vec() };
    let authority = Authority::load(dir, CA_KEY)?;
    let renewed: Vec<_> = nodes.iter().map(|id| renew_node(dir, id, &authority, valid)).collect();
    renewed.into_iter().collect::<Result<(), _>>()?;
    let lines: String = nodes.iter().map(|id| format!("  {}\n", dir.join(id).display())).collect();
    Ok(format!(
        "Created new certificates of {} nodes, valid for {} days:\n{lines}\
         Copy node.pem and node.key of each directory to its node, which loads them by itself. Its links stay up.\n\
         A node that was revoked needs all files of its directory.\n",
        nodes.len(),
        valid.as_secs_f64() / DAY.as_secs_f64()
    ))
}

/// Renews the certificates that have at most a third of `valid` left, and returns what [`renew`] does if there are any.
pub(super) fn renew_due(dir: &Path, nodes: &[String], valid: Duration) -> Result<Option<String>, KeysError> {
    let soon = (now() + valid / 3).as_secs() as i64;
    let mut due = Vec::new();
    for id in if nodes.is_empty() { members(dir)? } else { nodes.to_vec() } {
        // One that cannot be read is renewed, too. Only an operator lets a revoked node come back.
        if not_after(&dir.join(&id).join(CERT)).map_or(true, |end| end <= soon) && !is_revoked(dir, &id)? {
            due.push(id);
        }
    }
    if due.is_empty() { Ok(None) } else { renew(dir, &due, valid).map(Some) }
}

/// Until when the first certificate of a file is valid, in seconds since the Unix epoch.
pub(crate) fn not_after(path: &Path) -> Result<i64, String> {
    let der = CertificateDer::from_pem_file(path).map_err(|error| error.to_string())?;
    let (_, parsed) = X509Certificate::from_der(&der).map_err(|error| error.to_string())?;
    Ok(parsed.validity().not_after.timestamp())
}
