//! The `issued` and `revoked` ledgers. Each line is a certificate: hex serial number, node ID, expiry in Unix seconds.

use std::path::Path;
use std::{fs, io};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::error::PkiError;
use super::files::{io_error, replace};

pub(super) const ISSUED: &str = "issued";
pub(super) const REVOKED: &str = "revoked";

pub(super) struct LedgerEntry {
    pub(super) serial: Vec<u8>,
    pub(super) node: String,
    pub(super) expires: u64,
}

impl LedgerEntry {
    /// Returns `None` if the certificate cannot be parsed.
    pub(super) fn from_pem(pem: &[u8], node: &str) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem).ok()?;
        let (_, parsed) = X509Certificate::from_der(&der).ok()?;
        let expires = u64::try_from(parsed.validity().not_after.timestamp()).ok()?;
        Some(Self { serial: parsed.raw_serial().to_vec(), node: node.to_owned(), expires })
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let serial = hex::decode(words.next()?).ok()?;
        let node = words.next()?.to_owned();
        let expires = words.next()?.parse().ok()?;
        Some(Self { serial, node, expires })
    }

    fn line(&self) -> String {
        format!("{} {} {}\n", hex::encode(&self.serial), self.node, self.expires)
    }
}

pub(super) fn record_issued(dir: &Path, id: &str, certificate: &str) -> Result<(), PkiError> {
    let entry = LedgerEntry::from_pem(certificate.as_bytes(), id).ok_or(rcgen::Error::CouldNotParseCertificate)?;
    append(&dir.join(ISSUED), &[entry])
}

/// A missing ledger is treated as empty.
pub(super) fn read_ledger(path: &Path) -> Result<Vec<LedgerEntry>, PkiError> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text.map_err(io_error("read", path))?,
    };
    text.lines().map(LedgerEntry::parse).collect::<Option<_>>().ok_or_else(|| PkiError::CorruptLedger(path.to_owned()))
}

pub(super) fn append(path: &Path, more: &[LedgerEntry]) -> Result<(), PkiError> {
    let text: String = read_ledger(path)?.iter().chain(more).map(LedgerEntry::line).collect();
    replace(path, &text)
}
