//! Whether a backup has the CA.
//!
//! The CA has no replica, so an issuer must not give up its disk before a backup has it. The node cannot see the
//! backups, which belong on another machine. The command that writes one therefore notes which CA it has saved.

use std::fs;
use std::path::Path;

use ring::digest::{SHA256, digest};
use tidings_cluster::key_dir::CA;

use super::authority::CA_KEY;
use super::error::PkiError;
use super::files::replace;
use super::pin;

/// The file with the fingerprint of the CA that was backed up last. No node ID starts with a dot.
const BACKED_UP: &str = ".backed-up";

/// Identifies the state of a CA, which each step of a rotation changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorityVersion {
    fingerprint: String,
    /// The latest `notBefore` of its certificates, in seconds since the Unix epoch.
    created: Option<i64>,
}

impl AuthorityVersion {
    /// Returns the version of the CA whose files `read` returns by their names, or `None` if there is no CA.
    pub fn of(read: impl Fn(&str) -> Option<Vec<u8>>) -> Option<Self> {
        let key = read(CA_KEY)?;
        let bundle = read(CA).unwrap_or_default();
        let mut created = None;
        for certificate in pin::certificates(&String::from_utf8_lossy(&bundle)) {
            if let Ok((_, parsed)) = x509_parser::parse_x509_certificate(&certificate) {
                created = created.max(Some(parsed.validity().not_before.timestamp()));
            }
        }
        Some(Self { fingerprint: hex::encode(digest(&SHA256, &[key, bundle].concat())), created })
    }

    fn read(dir: &Path) -> Option<Self> {
        Self::of(|name| fs::read(dir.join(name)).ok())
    }

    /// Whether this CA was created after the `other`.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        self.created > other.created
    }

    /// Notes that a backup has this version, if it is the one in `dir`.
    pub fn note_backup(&self, dir: &Path) -> Result<(), PkiError> {
        if Self::read(dir).as_ref() == Some(self) && lacks_backup(dir) {
            replace(&dir.join(BACKED_UP), &self.fingerprint)?;
        }
        Ok(())
    }
}

/// Whether `dir` has a CA that no backup is known to have.
pub fn lacks_backup(dir: &Path) -> bool {
    let noted = fs::read_to_string(dir.join(BACKED_UP)).ok();
    AuthorityVersion::read(dir).is_some_and(|current| Some(current.fingerprint) != noted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DAY;
    use crate::authority::{Authority, now};

    #[test]
    fn each_step_of_a_rotation_needs_a_new_backup() {
        let tempdir = tempfile::tempdir().unwrap();
        let dir = tempdir.path();
        assert!(!lacks_backup(dir), "there is no CA");
        crate::init(dir, &["eu-1".into()], DAY).unwrap();
        let first = AuthorityVersion::read(dir).unwrap();
        for _ in 0..3 {
            AuthorityVersion::read(dir).unwrap().note_backup(dir).unwrap();
            assert!(!lacks_backup(dir));
            crate::rotate(dir, crate::RotatedKey::Authority, None, DAY).unwrap();
            first.note_backup(dir).unwrap();
            assert!(lacks_backup(dir));
        }
    }

    #[test]
    fn later_ca_is_newer() {
        let [old, new] = [now() - DAY, now()].map(|time| {
            let Authority { certificate, key, .. } = Authority::new(time).unwrap();
            AuthorityVersion::of(|name| Some(if name == CA { &certificate } else { &key }.clone().into_bytes()))
                .unwrap()
        });
        assert!(new.is_newer_than(&old));
        assert!(!old.is_newer_than(&new) && !old.is_newer_than(&old));
    }
}
