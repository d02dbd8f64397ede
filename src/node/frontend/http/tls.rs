//! The TLS side of the listener, with certificates that can be replaced while it serves.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

/// How often [`Tls::watch`] looks at the files.
const POLL: Duration = Duration::from_secs(10);

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or is not PEM.
    #[error("cannot read {what} from {}: {error}; check {setting}", path.display())]
    Read {
        /// What the file should hold.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// Which setting names it.
        setting: &'static str,
        /// What is wrong with it.
        error: pem::Error,
    },
    /// The certificate and the key do not belong together, or are of a kind that we cannot use.
    #[error("cannot serve TLS with {} and {}: {error}", cert.display(), key.display())]
    Pair {
        /// The file with the certificate chain.
        cert: PathBuf,
        /// The file with its private key.
        key: PathBuf,
        /// What is wrong with them.
        error: rustls::Error,
    },
    /// The same for a pair that did not come from files.
    #[error("the certificate and its key cannot be used: {0}")]
    Shared(String),
}

/// A TLS configuration whose certificate can be replaced: open connections keep theirs.
#[derive(Debug)]
pub struct Tls {
    config: Arc<ServerConfig>,
    current: Arc<Current>,
    /// `None` for a certificate that the nodes share.
    files: Option<Files>,
}

#[derive(Debug)]
struct Files {
    cert: PathBuf,
    key: PathBuf,
    /// The stamp of the files that were last read, valid or not.
    tried: Mutex<Stamp>,
}

/// A certificate that was read again but is not served yet.
#[derive(Debug)]
pub struct LoadedCertificate {
    key: CertifiedKey,
    stamp: Stamp,
}

/// When certificate and key, or their permissions, last changed; `None` for a file that cannot be looked at.
type Stamp = [Option<(i64, i64)>; 2];

#[derive(Debug)]
struct Current(ArcSwapOption<CertifiedKey>);

impl ResolvesServerCert for Current {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.load_full()
    }
}

impl Tls {
    /// Reads the certificate chain in `cert` and its private key in `key`, both PEM.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let tried = stamp(cert, key).into();
        let served = read(cert, key)?;
        let files = Files { cert: cert.to_owned(), key: key.to_owned(), tried };
        let pair_error = |error| TlsError::Pair { cert: cert.to_owned(), key: key.to_owned(), error };
        Self::new(Some(served.into()), Some(files)).map_err(pair_error)
    }

    /// Without a certificate: connections fail until one is [served](Self::serve).
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn shared() -> Result<Self, TlsError> {
        Self::new(None, None).map_err(|error| TlsError::Shared(error.to_string()))
    }

    fn new(served: Option<Arc<CertifiedKey>>, files: Option<Files>) -> Result<Self, rustls::Error> {
        let current = Arc::new(Current(served.into()));
        let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(current.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.ticketer = ring::Ticketer::new()?;
        Ok(Self { config: Arc::new(config), current, files })
    }

    /// What an acceptor needs.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }

    /// Serves this certificate from now on.
    pub fn serve(&self, certificate: CertifiedKey) {
        self.current.0.store(Some(Arc::new(certificate)));
    }

    /// Reads the files again, if there are any. Nothing changes until the result is installed.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load_again(&self) -> Result<Option<LoadedCertificate>, TlsError> {
        let Some(files) = &self.files else { return Ok(None) };
        let stamp = stamp(&files.cert, &files.key);
        match read(&files.cert, &files.key) {
            Ok(key) => Ok(Some(LoadedCertificate { key, stamp })),
            Err(error) => {
                // What could not be read is tried again: the cause may be gone without a change of the files.
                if !matches!(error, TlsError::Read { error: pem::Error::Io(_), .. }) {
                    *files.tried.lock() = stamp;
                }
                Err(error)
            }
        }
    }

    /// Serves a certificate that was read again.
    pub fn install(&self, certificate: LoadedCertificate) {
        if let Some(files) = &self.files {
            *files.tried.lock() = certificate.stamp;
        }
        self.serve(certificate.key);
    }

    /// Reads the files again and serves what they contain.
    ///
    /// # Errors
    /// See [`TlsError`]; the certificate stays what it was.
    pub fn reload(&self) -> Result<(), TlsError> {
        self.load_again()?.into_iter().for_each(|loaded| self.install(loaded));
        Ok(())
    }

    /// Reloads if a file has changed since it was last read. Returns whether there was something new.
    ///
    /// # Errors
    /// Those of [`reload`](Self::reload).
    pub fn reload_if_changed(&self) -> Result<bool, TlsError> {
        let has_changed = |files: &Files| stamp(&files.cert, &files.key) != *files.tried.lock();
        if !self.files.as_ref().is_some_and(has_changed) || tidings_common::faults::IGNORE_CHANGED_FILES.is_on() {
            return Ok(false);
        }
        self.reload().map(|()| true)
    }

    /// The worker `tls-reload`: loads changed files within ten seconds, until `shutdown` turns true.
    pub async fn watch(self: Arc<Self>, mut shutdown: watch::Receiver<bool>) {
        let mut trouble = None;
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(POLL) => {}
            }
            let tls = self.clone();
            match tokio::task::spawn_blocking(move || tls.reload_if_changed()).await {
                Ok(Ok(false)) => {}
                Ok(Ok(true)) => {
                    trouble = None;
                    tracing::info!(
                        event = "certificate_reloaded",
                        worker = "tls-reload",
                        "serving the new certificate"
                    );
                }
                // What cannot be read is tried each time.
                Ok(Err(error)) if trouble.as_ref() == Some(&error.to_string()) => {}
                Ok(Err(error)) => {
                    tracing::warn!(
                        event = "certificate_reload_failed",
                        worker = "tls-reload",
                        "keeping the old certificate: {error}"
                    );
                    trouble = Some(error.to_string());
                }
                Err(error) => tracing::error!(
                    event = "certificate_reload_failed",
                    worker = "tls-reload",
                    "a reload failed: {error}"
                ),
            }
        }
    }
}

fn stamp(cert: &Path, key: &Path) -> Stamp {
    [cert, key].map(|path| std::fs::metadata(path).map(|metadata| (metadata.ctime(), metadata.ctime_nsec())).ok())
}

/// The certificate chain and the private key in two PEM texts.
///
/// # Errors
/// See [`TlsError`].
pub fn parse_pair(chain: &str, key: &str) -> Result<CertifiedKey, TlsError> {
    let shared = |error: &dyn std::fmt::Display| TlsError::Shared(error.to_string());
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| shared(&error))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| shared(&error))?;
    CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| shared(&error))
}

fn read(cert: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let read_error = |what, path: &Path, setting| {
        let path = path.to_owned();
        move |error| TlsError::Read { what, path, setting, error }
    };
    let chain = CertificateDer::pem_file_iter(cert)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .and_then(|chain| if chain.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(chain) })
        .map_err(read_error("a certificate", cert, "tls.cert"))?;
    let private = PrivateKeyDer::from_pem_file(key).map_err(read_error("a private key", key, "tls.key"))?;
    CertifiedKey::from_der(chain, private, &ring::default_provider()).map_err(|error| TlsError::Pair {
        cert: cert.to_owned(),
        key: key.to_owned(),
        error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fresh self-signed certificate in `directory`; the files that hold it and its key.
    fn write_pair(directory: &Path) -> (PathBuf, PathBuf) {
        let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (cert, key) = (directory.join("cert.pem"), directory.join("key.pem"));
        std::fs::write(&cert, pair.cert.pem()).unwrap();
        std::fs::write(&key, pair.signing_key.serialize_pem()).unwrap();
        (cert, key)
    }

    fn served(tls: &Tls) -> Vec<u8> {
        tls.current.0.load_full().unwrap().cert[0].to_vec()
    }

    #[test]
    fn new_files_are_taken_up_and_broken_ones_are_not() {
        let directory = tempfile::tempdir().unwrap();
        let (cert, key) = write_pair(directory.path());
        let tls = Tls::load(&cert, &key).unwrap();
        let first = served(&tls);
        assert!(!tls.reload_if_changed().unwrap());

        write_pair(directory.path());
        tls.reload().unwrap();
        let second = served(&tls);
        assert_ne!(first, second);

        std::fs::write(&cert, "no certificate").unwrap();
        let error = tls.reload().unwrap_err().to_string();
        assert!(error.contains("cert.pem") && error.contains("tls.cert"), "{error}");
        assert_eq!(served(&tls), second);
        assert!(!tls.reload_if_changed().unwrap(), "a broken file is tried once, not every ten seconds");
    }

    #[test]
    fn changed_permissions_are_noticed() {
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().unwrap();
        let (cert, key) = write_pair(directory.path());
        let tls = Tls::load(&cert, &key).unwrap();
        let before = stamp(&cert, &key);
        // The clock of a file system may advance only every few milliseconds.
        while stamp(&cert, &key) == before {
            std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o640)).unwrap();
        }
        assert!(tls.reload_if_changed().unwrap());
        assert!(!tls.reload_if_changed().unwrap());
    }

    #[test]
    fn what_could_not_be_read_is_tried_again() {
        let directory = tempfile::tempdir().unwrap();
        let (cert, key) = write_pair(directory.path());
        let tls = Tls::load(&cert, &key).unwrap();
        std::fs::remove_file(&key).unwrap();
        for _ in 0..2 {
            assert!(matches!(tls.reload_if_changed(), Err(TlsError::Read { error: pem::Error::Io(_), .. })));
        }
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let (ours, theirs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (cert, _) = write_pair(ours.path());
        let (_, key) = write_pair(theirs.path());
        assert!(matches!(Tls::load(&cert, &key), Err(TlsError::Pair { .. })));
        assert!(matches!(Tls::load(&cert, Path::new("/nonexistent")), Err(TlsError::Read { setting: "tls.key", .. })));
    }
}
