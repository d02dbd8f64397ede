//! Node certificate revocation.
//!
//! The `revoked` ledger is authoritative. Nodes receive its unexpired entries as `crl.pem`, signed by every CA that
//! they may trust.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tidings_cluster::key_dir::{CERT, CRL};

use super::authority::{Authority, MAX_CLOCK_SKEW, keys, now};
use super::error::PkiError;
use super::files::{io_error, replace};
use super::ledger::{ISSUED, LedgerEntry, REVOKED, append, read_ledger};
use super::node_dirs::node_dirs;

/// Revokes every certificate ever issued to `nodes`. Returns the number of newly revoked certificates.
pub fn revoke(dir: &Path, nodes: &[String]) -> Result<usize, PkiError> {
    let mut issued = Vec::new();
    // The current certificates must be revoked even if the ledger was lost or restored from an old backup.
    for path in node_dirs(dir)? {
        let id = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let file = path.join(CERT);
        issued.extend(LedgerEntry::from_pem(&fs::read(&file).map_err(io_error("read", &file))?, &id));
    }
    issued.extend(read_ledger(&dir.join(ISSUED))?);
    if let Some(unknown) = nodes.iter().find(|id| !issued.iter().any(|it| it.node == **id)) {
        return Err(PkiError::UnknownNode { dir: dir.to_owned(), id: unknown.clone() });
    }
    let mut known: HashSet<_> = read_ledger(&dir.join(REVOKED))?.into_iter().map(|it| it.serial).collect();
    let is_new = |it: &LedgerEntry| nodes.contains(&it.node) && known.insert(it.serial.clone());
    let revoked: Vec<_> = issued.into_iter().filter(is_new).collect();
    append(&dir.join(REVOKED), &revoked)?;
    write_crls(dir)?;
    Ok(revoked.len())
}

/// Signs the CRL with every CA and writes it to `dir` and all node directories.
pub(super) fn write_crls(dir: &Path) -> Result<(), PkiError> {
    let (revoked, nodes, now) = (read_ledger(&dir.join(REVOKED))?, node_dirs(dir)?, now());
    if revoked.is_empty() {
        return Ok(());
    }
    // An entry can be dropped once the certificate has expired even by the slowest tolerated clock.
    let may_be_valid = |it: &LedgerEntry| Duration::from_secs(it.expires) > now.saturating_sub(MAX_CLOCK_SKEW);
    let serials: Vec<_> = revoked.into_iter().filter(may_be_valid).map(|it| it.serial).collect();
    let mut text = String::new();
    for key in keys(dir) {
        text += &Authority::load(dir, key)?.revocation_list(&serials, now)?;
    }
    replace(&dir.join(CRL), &text)?;
    for node in &nodes {
        replace(&node.join(CRL), &text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateRevocationListDer;
    use rustls::pki_types::pem::PemObject;
    use x509_parser::prelude::{CertificateRevocationList, FromDer};

    use super::*;
    use crate::authority::{CA_KEY, DAY};
    use crate::ensure;
    use crate::ledger::record_issued;

    #[test]
    fn crl_omits_expired_certificates() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("keys");
        ensure(&dir, &["a".into(), "b".into()]).unwrap();
        // Renewed every day for 30 days.
        let authority = Authority::load(&dir, CA_KEY).unwrap();
        for day in 1..=30 {
            let (certificate, _) = authority.issue(&"b".into(), now() - DAY * day, DAY).unwrap();
            record_issued(&dir, "b", &certificate).unwrap();
        }
        let listed = || {
            let der = CertificateRevocationListDer::from_pem_file(dir.join("a").join(CRL)).unwrap();
            CertificateRevocationList::from_der(&der).unwrap().1.iter_revoked_certificates().count()
        };

        assert_eq!(revoke(&dir, &["b".into()]).unwrap(), 31);
        // The current certificate and the one that has only just expired.
        assert_eq!(listed(), 2);
        assert_eq!(revoke(&dir, &["b".into()]).unwrap(), 0);
        assert_eq!(listed(), 2);
    }
}
