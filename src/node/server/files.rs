//! The files that a node reads: all of them before it starts, and some of them again on a reload.

use std::fmt;
use std::sync::Arc;

use super::cluster::{Cluster, Keys};
use super::error::{ReloadError, StartError};
use super::frontends::Frontends;
use super::secret::Secret;
use crate::access::FileLists;
use crate::frontend::http::{LoadedCertificate, Tls};
use crate::frontend::udp::ConnectionIds;
use crate::partition::snapshot::DataDir;
use tidings_cluster::KeyDir;
use tidings_cluster::key_dir::SECRET;
use tidings_common::clock::Clock;
use tidings_common::config::Settings;
use tidings_common::files::is_exposed;

/// All files of a starting node.
pub struct Files {
    pub lists: FileLists,
    pub data_dir: Option<DataDir>,
    pub keys: Option<(Keys, KeyDir)>,
    pub secret: Secret,
    pub tls: Option<Arc<Tls>>,
}

impl Files {
    pub fn load(settings: &Settings, clock: &dyn Clock) -> Result<Self, StartError> {
        let loaded = Self {
            lists: FileLists::load(settings)?,
            data_dir: settings.node.data_dir.as_deref().map(DataDir::open).transpose()?,
            keys: Keys::load(settings, clock)?,
            secret: Secret::load(settings)?,
            tls: match (&settings.tls.cert, &settings.tls.key) {
                (Some(cert), Some(key)) => Some(Arc::new(Tls::load(cert, key)?)),
                _ if settings.tls.shared => Some(Arc::new(Tls::shared()?)),
                _ => None,
            },
        };
        warn_of_exposed(settings);
        Ok(loaded)
    }
}

/// Only a warning, as containers get their secrets in files that all users in them can read. The files in
/// `cluster.keys`, which `tidings keys` makes private, are refused.
fn warn_of_exposed(settings: &Settings) {
    let own = settings.node.data_dir.as_ref().map(|dir| dir.join(SECRET));
    for path in
        settings.tls.key.iter().chain(&settings.cluster.secret_file).chain(&settings.node.snapshot_key).chain(&own)
    {
        if is_exposed(path) {
            tracing::warn!("all users of this host can read or change {0}: chmod o= {0}", path.display());
        }
    }
}

/// The files that can change while a node runs, all loaded and found good, but not in use yet.
pub struct Reloaded {
    lists: FileLists,
    certificate: Option<LoadedCertificate>,
    connection_ids: Option<ConnectionIds>,
    cluster_keys: Option<KeyDir>,
}

impl Reloaded {
    /// Loads the files without changing anything.
    pub fn load(
        settings: &Settings,
        frontends: &Frontends,
        cluster: Option<&Cluster>,
        clock: &dyn Clock,
    ) -> Result<Self, ReloadError> {
        // Without a shared file the secret may be a random one of this process, and a new one would void all connection ids.
        let has_secret_file = settings.cluster.secret_file.is_some() || settings.cluster.keys.is_some();
        let secret = has_secret_file.then(|| Secret::load(settings)).transpose()?;
        let keys = cluster.and_then(Cluster::keys);
        Ok(Self {
            lists: FileLists::load(settings)?,
            certificate: frontends.http.tls.as_ref().map(|tls| tls.load_again()).transpose()?.flatten(),
            connection_ids: secret.map(|secret| ConnectionIds::new(&secret.connection_ids)),
            cluster_keys: keys.map(|keys| keys.load_again(clock)).transpose()?,
        })
    }

    /// Puts all of them to use. Nothing here can fail, so a reload happens as a whole.
    pub fn install(self, frontends: &Frontends, cluster: Option<&Cluster>) -> Installed {
        let mut installed = Installed(Vec::new());
        if !self.lists.is_off() {
            installed.0.push("access lists");
        }
        // The UDP and HTTP frontends share it.
        frontends.http.access.replace(self.lists);
        if let (Some(certificate), Some(tls)) = (self.certificate, &frontends.http.tls) {
            tls.install(certificate);
            installed.0.push("TLS certificate");
        }
        if let Some(connection_ids) = self.connection_ids {
            frontends.udp.connection_ids.store(Arc::new(connection_ids));
            installed.0.push("connection id keys");
        }
        if let (Some(keys), Some(cluster)) = (self.cluster_keys, cluster) {
            cluster.install_keys(keys);
            installed.0.push("cluster keys");
        }
        installed
    }
}

/// What a reload put to use, as text for the log.
#[derive(Debug)]
pub struct Installed(Vec<&'static str>);

impl fmt::Display for Installed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0[..] {
            [] => f.write_str("the settings name no file that can be reloaded"),
            parts => f.write_str(&parts.join(", ")),
        }
    }
}
