//! Two lists in the directory of a cluster: `issued` has a line for each certificate that was made, and `revoked` one for each
//! that was revoked: its serial number in hexadecimal digits, its node, and when it expires, in seconds since the Unix epoch.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use webpki::EndEntityCert;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::error::KeysError;
use super::files::replace;

pub(super) const ISSUED: &str = "issued";
pub(super) const REVOKED: &str = "revoked";

/// A certificate that was made for a node.
pub(super) struct Issued {
    pub(super) serial: Vec<u8>,
    pub(super) node: String,
    /// Older versions did not note this.
    pub(super) expires: Option<u64>,
}

impl Issued {
    /// The certificate of a node; `None` if it cannot be read.
    pub(super) fn read(pem: &[u8], node: &str) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem).ok()?;
        let (_, parsed) = X509Certificate::from_der(&der).ok()?;
        let expires = u64::try_from(parsed.validity().not_after.timestamp()).ok();
        Some(Self { serial: serial(pem)?, node: node.to_owned(), expires })
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let (serial, node) = (hex::decode(words.next()?).ok()?, words.next()?.to_owned());
        let expires = words.next().map(str::parse).transpose().ok()?;
        Some(Self { serial, node, expires })
    }

    fn line(&self) -> String {
        let expires = self.expires.map(|at| format!(" {at}")).unwrap_or_default();
        format!("{} {}{expires}\n", hex::encode(&self.serial), self.node)
    }
}

/// Notes that a certificate was made for a node.
pub(super) fn note_issued(dir: &Path, id: &str, certificate: &str) -> Result<(), KeysError> {
    let issued = Issued::read(certificate.as_bytes(), id);
    append(&dir.join(ISSUED), &[issued.ok_or_else(|| KeysError::Usage("a certificate has no serial".into()))?])
}

/// The serial number in a certificate.
pub(super) fn serial(pem: &[u8]) -> Option<Vec<u8>> {
    let certificate = CertificateDer::from_pem_slice(pem).ok()?;
    let serial = EndEntityCert::try_from(&certificate).ok()?.serial().to_vec();
    Some(serial)
}

/// The lines of a ledger; none if it does not exist.
pub(super) fn lines(path: &Path) -> Result<Vec<Issued>, KeysError> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| KeysError::System { what: "read", path: path.to_owned(), error })?,
    };
    let lines: Option<_> = text.lines().map(Issued::parse).collect();
    lines.ok_or_else(|| {
        KeysError::Usage(format!("{} is damaged: each line has a serial number and a node", path.display()))
    })
}

pub(super) fn append(path: &Path, more: &[Issued]) -> Result<(), KeysError> {
    let text: String = lines(path)?.iter().chain(more).map(Issued::line).collect();
    replace(path, &text)
}
