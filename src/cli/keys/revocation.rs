//! Certificates of nodes that no node accepts any more.
//!
//! The file `revoked` in the directory of the cluster lists them. Nodes get this list as `crl.pem`, signed by every authority
//! that they may trust, without the certificates that have expired.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::authority::{Authority, EARLIER, keys, now};
use super::error::KeysError;
use super::files::replace;
use super::ledger::{ISSUED, Issued, REVOKED, append, lines};
use super::node_dirs::node_dirs;
use tidings_cluster::key_dir::{CERT, CRL};

/// Revokes all certificates that were made for these nodes, and returns what the operator has to do then.
pub(super) fn revoke(dir: &Path, nodes: &[String]) -> Result<String, KeysError> {
    let mut issued = Vec::new();
    // Older versions did not write the list of all certificates, or not when they expire, so the current ones come first.
    for path in node_dirs(dir)? {
        let id = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let certificate = fs::read(path.join(CERT));
        let certificate =
            certificate.map_err(|error| KeysError::System { what: "read", path: path.join(CERT), error })?;
        issued.extend(Issued::read(&certificate, &id));
    }
    issued.extend(lines(&dir.join(ISSUED))?);
    if let Some(unknown) = nodes.iter().find(|id| !issued.iter().any(|it| it.node == **id)) {
        return Err(KeysError::Usage(format!(
            "no certificate was made in {} for a node called {unknown}",
            dir.display()
        )));
    }
    let mut known: HashSet<_> = lines(&dir.join(REVOKED))?.into_iter().map(|it| it.serial).collect();
    let is_new = |it: &Issued| nodes.contains(&it.node) && known.insert(it.serial.clone());
    let revoked: Vec<_> = issued.into_iter().filter(is_new).collect();
    append(&dir.join(REVOKED), &revoked)?;
    let copies = write_lists(dir)?;
    Ok(format!(
        "Revoked {} certificates of {}.\n\
         Now copy {CRL} from {} to the key directory of any node of the cluster and send it SIGHUP. That node sends it on to all\n\
         others, and they close their links with {} within seconds.\n\
         Then replace what it knew, too: tidings keys rotate {} gossip. If the node is to come back, tidings keys renew.\n\
         ({copies} directories of nodes have the new {CRL}.)\n",
        revoked.len(),
        nodes.join(", "),
        dir.join(CRL).display(),
        nodes.join(", "),
        dir.display(),
    ))
}

/// Signs the list again with every authority, and puts it into the directories of all nodes. Returns their number.
pub(super) fn write_lists(dir: &Path) -> Result<usize, KeysError> {
    let (revoked, nodes, now) = (lines(&dir.join(REVOKED))?, node_dirs(dir)?, now());
    if revoked.is_empty() {
        return Ok(nodes.len());
    }
    // All nodes refuse a certificate that has expired, by clocks that may be behind this one.
    let may_be_valid = |it: &Issued| it.expires.is_none_or(|at| Duration::from_secs(at) + EARLIER > now);
    let serials: Vec<_> = revoked.into_iter().filter(may_be_valid).map(|it| it.serial).collect();
    let mut text = String::new();
    for key in keys(dir) {
        text += &Authority::load(dir, key)?.revocation_list(&serials, now)?;
    }
    replace(&dir.join(CRL), &text)?;
    for node in &nodes {
        replace(&node.join(CRL), &text)?;
    }
    Ok(nodes.len())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateRevocationListDer;
    use rustls::pki_types::pem::PemObject;
    use x509_parser::prelude::{CertificateRevocationList, FromDer};

    use super::*;
    use crate::keys::authority::{CA_KEY, DAY};
    use crate::keys::ensure;
    use crate::keys::ledger::note_issued;

    #[test]
    fn certificates_that_have_expired_are_not_in_the_list() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("keys");
        ensure(&dir, &["a".into(), "b".into()]).unwrap();
        // Renewed every day for 30 days.
        let authority = Authority::load(&dir, CA_KEY).unwrap();
        for day in 1..=30 {
            let (certificate, _) = authority.issue(&"b".into(), now() - DAY * day, DAY).unwrap();
            note_issued(&dir, "b", &certificate).unwrap();
        }
        // As older versions noted them.
        let text = fs::read_to_string(dir.join(ISSUED)).unwrap();
        fs::write(dir.join(ISSUED), format!("{text}51 b\n")).unwrap();
        let listed = || {
            let der = CertificateRevocationListDer::from_pem_file(dir.join("a").join(CRL)).unwrap();
            CertificateRevocationList::from_der(&der).unwrap().1.iter_revoked_certificates().count()
        };

        let said = revoke(&dir, &["b".into()]).unwrap();
        assert!(said.contains("Revoked 32 certificates of b"), "{said}");
        // The current one, the one that has just expired, and the one of which it is not known.
        assert_eq!(listed(), 3);
        assert!(revoke(&dir, &["b".into()]).unwrap().contains("Revoked 0 certificates"));
        assert_eq!(listed(), 3);
    }
}
