//! What an operator sets up for a public cluster: a certificate chain for HTTPS, and the offline CA of the cluster keys.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rcgen::{CertificateParams, KeyPair};
use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::tls;
use tidings_testkit::wait::wait_until;

pub(super) const FOUR_NODES: [&str; 4] = ["eu-1", "eu-2", "us-1", "us-2"];
pub(super) const PUBLIC_NAME: &str = "tracker.example.org";

/// A root, an intermediate and a certificate for [`PUBLIC_NAME`].
pub(super) struct HttpsFiles(TempDir);

impl HttpsFiles {
    pub(super) fn new() -> Self {
        let [root, intermediate] = tls::authorities();
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new([PUBLIC_NAME.to_owned()]).unwrap().signed_by(&key, &intermediate).unwrap();
        let files = Self(TempDir::new().unwrap());
        fs::write(files.path("root.pem"), root.pem()).unwrap();
        fs::write(files.path("leaf.pem"), leaf.pem()).unwrap();
        fs::write(files.path("chain.pem"), leaf.pem() + &intermediate.pem()).unwrap();
        fs::write(files.path("key.pem"), key.serialize_pem()).unwrap();
        fs::set_permissions(files.path("key.pem"), fs::Permissions::from_mode(0o600)).unwrap();
        files
    }

    /// `name` is `root.pem`, `leaf.pem`, `chain.pem` or `key.pem`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Creates a cluster, without nodes, whose [`FOUR_NODES`] offer all transports.
    pub(super) fn cluster(&self, network: Network) -> Cluster {
        let seeds = FOUR_NODES.map(|node| format!("{}:7071", network.ip(node)));
        let settings = [
            format!("cluster.seeds={seeds:?}"),
            format!("tls.cert_file={}", self.path("chain.pem").display()),
            format!("tls.key_file={}", self.path("key.pem").display()),
            "announce.webtorrent=true".to_owned(),
        ];
        Cluster::new(network, &settings.each_ref().map(String::as_str))
    }
}

/// The directory of `tidings cluster keys`, on a machine that is not a node.
pub(super) struct OfflineCa(PathBuf);

impl OfflineCa {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let dir = cluster.dir.path().join("offline-ca");
        Command::new("cp").arg("-a").arg(cluster.dir.path().join("keys")).arg(&dir).succeed();
        Self(dir)
    }

    /// Performs the next step of the rotation of `key`.
    pub(super) fn rotate(&self, key: &str) {
        command(None).args(["cluster", "keys", "rotate"]).arg(&self.0).arg(key).succeed();
    }

    /// Copies the changed files to a node, sends it SIGHUP and waits until it has reloaded.
    pub(super) fn deliver(&self, cluster: &mut Cluster, node: &str) {
        assert!(
            copy_changed(&self.0.join(node), &cluster.dir.path().join("keys").join(node)) > 0,
            "no file has changed"
        );
        let reloads = cluster.count_log_lines(node, "reload_completed");
        cluster.signal(node, Signal::HUP);
        wait_until(&format!("{node} reloads"), || cluster.count_log_lines(node, "reload_completed") > reloads);
    }
}

/// Replaces the files that differ, each atomically as rsync does, and returns their number.
fn copy_changed(from: &Path, to: &Path) -> usize {
    let mut changed = 0;
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if fs::read(&target).ok() != Some(fs::read(entry.path()).unwrap()) {
            let temporary = to.with_extension("copying");
            fs::copy(entry.path(), &temporary).unwrap();
            fs::rename(temporary, target).unwrap();
            changed += 1;
        }
    }
    changed
}
