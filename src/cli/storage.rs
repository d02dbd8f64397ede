//! Where `tidings serve` keeps the node's state, and the places in which it must not start.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::anyhow;
use rustix::fs::{Access, access};
use rustix::process::geteuid;
use tidings_cluster::key_dir::SECRET;
use tidings_common::files;
use tidings_common::volume::LOCK_FILE;
use tidings_config::{self as config, DataDir, DefaultDir, Settings};
use tidings_tools::failure::Failure;

const NOT_SET_UP: &str = "\
this node is not set up, because the volume at /etc/tidings has no settings. Run one of these, and start it again:
  docker compose run --rm tidings cluster init --region REGION    to create a new tracker
  docker compose run --rm tidings cluster join --region REGION    to join a cluster
  docker compose run --rm -T tidings cluster restore - <BACKUP    to restore this node
  If its folder was renamed, the old volumes are still in `docker volume ls`: put their prefix into .env as \
COMPOSE_PROJECT_NAME";

/// Finds the default directory of a node with `settings`, which come from `file`.
pub(crate) fn default_dir(settings: &Settings, file: Option<&Path>) -> Result<DefaultDir, Failure> {
    DefaultDir::find(settings, file).map_err(|error| Failure::Settings(error.into()))
}

/// Checks that a node may start in its data directory. Returns that directory if it is the default one.
pub(crate) fn prepare(settings: &Settings, file: Option<&Path>) -> Result<Option<DefaultDir>, Failure> {
    if file.is_none() && is_awaiting_setup(settings) {
        return Err(Failure::Settings(anyhow!(NOT_SET_UP)));
    }
    if let Some(dir) = settings.node.data_dir.path() {
        refuse_root_in(dir)?;
    }
    let DataDir::Auto(_) = settings.node.data_dir else { return Ok(None) };
    let dir = default_dir(settings, file)?;
    // Only this user may read it. The node reports a directory that it cannot write.
    let _ = files::make_dir(&dir.path);
    Ok(Some(dir))
}

/// Whether a volume was provided for a settings file that nobody has written, as under the production Compose file after
/// the loss of its volumes. The defaults would put an open tracker in the place of one that may have been closed.
fn is_awaiting_setup(settings: &Settings) -> bool {
    let has_volume = config::file_to_watch(None).is_some_and(|file| file.parent().is_some_and(is_volume_for_settings));
    // A node that has its settings from variables goes on. A standalone one has made its own secret.
    let has_keys = settings.cluster.gossip_listen.is_some() || settings.cluster.secret_file.is_some();
    let is_standalone = |dir: &Path| dir.join(SECRET).exists() && config::cluster_key_dirs(dir).is_empty();
    has_volume && !has_keys && !settings.node.data_dir.path().is_some_and(is_standalone)
}

/// Docker gives a folder that it creates to root, so an empty one counts even if this user cannot write to it.
fn is_volume_for_settings(dir: &Path) -> bool {
    let Ok(mounts) = procfs::process::Process::myself().and_then(|process| process.mountinfo()) else { return false };
    let is_empty = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
    mounts.iter().any(|mount| mount.mount_point == dir && mount.mount_options.contains_key("rw"))
        && (is_empty || access(dir, Access::WRITE_OK).is_ok())
}

/// Fails if root would leave its files in the data directory of another user, whose node could then no longer start.
fn refuse_root_in(dir: &Path) -> Result<(), Failure> {
    let owner = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.uid());
    let has_run_as_root = owner(&dir.join(LOCK_FILE)) == Some(0);
    if geteuid().is_root() && owner(dir).is_some_and(|user| user != 0) && !has_run_as_root {
        return Err(Failure::Settings(anyhow!(
            "{} belongs to another user, so root must not run a node in it; start the service with `systemctl start \
             tidings`, set node.data_dir for another node, or see `tidings --help` for the other commands",
            dir.display()
        )));
    }
    Ok(())
}
