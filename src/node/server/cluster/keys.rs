//! The keys of a node: how they are loaded, loaded again and put to use.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::CertificateError;
use tokio::sync::Notify;
use tokio::time::{interval, sleep};

use tidings_cluster::gossip::keyring::KeyRing;
use tidings_cluster::key_dir::{CA, CERT, CRL, GOSSIP_KEYS, KEY};
use tidings_cluster::link::{IdentityProof, Links, Security};
use tidings_cluster::{KeyDir, KeyDirError, NodeId, PeerVerifier, peer_verifier};
use tidings_common::clock::Clock;
use tidings_common::config::Settings;
use tidings_common::faults::IGNORE_CHANGED_FILES;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How often the files are looked at.
const POLL: Duration = Duration::from_secs(2);
/// When operators are reminded to renew a certificate.
const SOON: Duration = Duration::from_secs(30 * 24 * 3600);

/// The key directory of a node, and what is in use from it.
#[derive(Clone)]
pub struct Keys {
    pub(super) gossip: Arc<ArcSwap<KeyRing>>,
    pub(super) verifier: Arc<ArcSwap<PeerVerifier>>,
    /// When the certificate of this node expires, in seconds since the Unix epoch.
    pub(super) expires: Arc<AtomicU64>,
    /// Notified when other keys were put to use.
    pub(super) changed: Arc<Notify>,
    dir: PathBuf,
    id: NodeId,
    /// Those of the files that the node started with.
    stamps: Stamps,
}

/// When each file that may change while the node runs, or its permissions, last changed.
type Stamps = [Option<(i64, i64)>; 5];

impl Keys {
    /// Loads the key directory that the settings name; `None` without one.
    ///
    /// # Errors
    /// When a file in it cannot be used.
    pub fn load(settings: &Settings, clock: &dyn Clock) -> Result<Option<(Self, KeyDir)>, KeyDirError> {
        let Some(dir) = settings.cluster.keys.clone() else { return Ok(None) };
        let id = NodeId::from(settings.node.id.as_str());
        // Before the files are read, so that no later change is missed.
        let stamps = stamps(&dir);
        let files = KeyDir::load(&dir, &id, clock)?;
        let keys = Self {
            gossip: Arc::new(ArcSwap::from_pointee(files.gossip.clone())),
            verifier: Arc::new(ArcSwap::new(files.verifier.clone())),
            expires: Arc::new(AtomicU64::new(files.verifier.own_expiry(clock.now()).as_secs())),
            changed: Arc::default(),
            dir,
            id,
            stamps,
        };
        Ok(Some((keys, files)))
    }

    /// Puts loaded keys to use for new links and for gossip. Certificates that this node knows to be revoked stay so.
    pub(super) fn install(&self, files: &KeyDir, links: &Links, clock: &Arc<dyn Clock>) {
        let now = clock.now();
        for list in self.verifier.load().lists() {
            files.verifier.add_list(&list, now);
        }
        self.verifier.store(files.verifier.clone());
        self.expires.store(files.verifier.own_expiry(now).as_secs(), Relaxed);
        self.gossip.store(Arc::new(files.gossip.clone()));
        self.changed.notify_one();
        links.set_security(security(files, clock.clone()));
    }

    /// Loads the same directory again. Nothing changes until the result is installed.
    ///
    /// # Errors
    /// When a file in it cannot be used.
    pub fn load_again(&self, clock: &dyn Clock) -> Result<KeyDir, KeyDirError> {
        KeyDir::load(&self.dir, &self.id, clock)
    }
}

fn stamps(dir: &Path) -> Stamps {
    let changed = |name| fs::metadata(dir.join(name)).map(|metadata| (metadata.ctime(), metadata.ctime_nsec())).ok();
    [CA, CERT, KEY, CRL, GOSSIP_KEYS].map(changed)
}

/// How links are secured with the keys in a directory.
pub(super) fn security(files: &KeyDir, clock: Arc<dyn Clock>) -> Security {
    let verifier = files.verifier.clone();
    Security::Tls {
        server: files.server.clone(),
        client: files.client.clone(),
        name: peer_verifier::node_name,
        verify: Arc::new(move |certificate, id| match verifier.verify(certificate, id, clock.now()) {
            Ok(()) => IdentityProof::Proven,
            Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)) => IdentityProof::Revoked,
            Err(_) => IdentityProof::Unproven,
        }),
    }
}

/// The worker `keys-reload`: puts changed files to use, for as long as the node is a member.
pub(super) async fn reload_changed(membership: Weak<impl Sized>, keys: Keys, links: Arc<Links>, clock: Arc<dyn Clock>) {
    let mut known = keys.stamps;
    while membership.strong_count() > 0 {
        sleep(POLL).await;
        let stamps = stamps(&keys.dir);
        if stamps == known || IGNORE_CHANGED_FILES.is_on() {
            continue;
        }
        // If two files that belong together change one after the other, the second change leads to another attempt.
        known = stamps;
        match keys.load_again(&*clock) {
            Ok(files) => {
                keys.install(&files, &links, &clock);
                tracing::info!(event = "keys_reloaded", worker = "keys-reload", "using the new keys of this node");
            }
            Err(error) => tracing::warn!(
                event = "keys_reload_failed",
                worker = "keys-reload",
                "keeping the old keys of this node: {error}"
            ),
        }
    }
}

/// Logs a warning every day while the certificate of this node expires soon. Ends with the keys.
pub(super) async fn warn_before_expiry(expires: Weak<AtomicU64>, clock: Arc<dyn Clock>) {
    let mut days = interval(DAY);
    loop {
        days.tick().await;
        let Some(expires) = expires.upgrade() else { return };
        let now = Duration::from_millis(clock.now().wall_millis);
        let left = Duration::from_secs(expires.load(Relaxed)).saturating_sub(now);
        if left < SOON {
            let days = left.as_secs() / DAY.as_secs();
            tracing::warn!(
                event = "certificate_expiring",
                days,
                "the certificate of this node expires soon, and its links close then: tidings keys renew"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use rustls::pki_types::CertificateDer;
    use tokio::time::timeout;

    use super::*;
    use tidings_cluster::key_dir::SECRET;
    use tidings_cluster::link::{ReplyTo, Service, testing};
    use tidings_cluster::rpc::Request;
    use tidings_common::clock::SystemClock;

    struct Silent;

    impl Service for Silent {
        fn handle(&self, _: &NodeId, _: Request, _: ReplyTo) {}
    }

    /// Writes the key directory of a node that trusts only itself. Returns its new certificate.
    fn write_keys(dir: &Path, id: &NodeId) -> CertificateDer<'static> {
        let pair = rcgen::generate_simple_self_signed([peer_verifier::node_name(id)]).unwrap();
        let (cert, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
        let gossip = "5a".repeat(32);
        for (name, text) in [(CA, &cert), (CERT, &cert), (KEY, &key), (GOSSIP_KEYS, &gossip), (SECRET, &gossip)] {
            fs::write(dir.join(name), text).unwrap();
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o600)).unwrap();
        }
        pair.cert.der().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn keys_that_change_while_the_node_starts_are_used() {
        let dir = tempfile::tempdir().unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
        let mut settings = Settings::default();
        settings.node.id = "a".into();
        settings.cluster.keys = Some(dir.path().to_owned());
        let id = NodeId::from("a");
        write_keys(dir.path(), &id);
        let (keys, _) = Keys::load(&settings, &*clock).unwrap().unwrap();

        let mut renewed = write_keys(dir.path(), &id);
        // The clock of a file system may advance only every few milliseconds.
        while stamps(dir.path()) == keys.stamps {
            renewed = write_keys(dir.path(), &id);
        }
        let links = testing::start(testing::config("a"), Arc::new(Silent)).await;
        let member = Arc::new(());
        tokio::spawn(reload_changed(Arc::downgrade(&member), keys.clone(), links, clock.clone()));
        timeout(POLL * 3 / 2, keys.changed.notified()).await.unwrap();
        keys.verifier.load().verify(&renewed, &id, clock.now()).unwrap();
    }
}
