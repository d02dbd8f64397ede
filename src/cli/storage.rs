//! Where `tidings serve` keeps the node's state, and the places in which it must not start.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::anyhow;
use rustix::fs::{Access, access};
use rustix::process::geteuid;
use tidings_admin::setup::Warnings;
use tidings_cluster::key_dir::SECRET;
use tidings_common::volume::LOCK_FILE;
use tidings_config::{self as config, DataDir, DefaultDir, OCCUPANT_FILE, Settings};
use tidings_tools::failure::Failure;

const NOT_SET_UP: &str = "\
this node is not set up, because the volume at /etc/tidings has no settings. Run one of these, and start it again:
  docker compose run --rm tidings cluster init --region REGION    to create a new tracker
  docker compose run --rm tidings cluster join --region REGION    to join a cluster
  docker compose run --rm -T tidings cluster restore - <BACKUP    to restore this node
  If its folder was renamed, the old volumes are still in `docker volume ls`: put their prefix into .env as \
COMPOSE_PROJECT_NAME";

/// The place of a starting node's state.
pub(crate) enum Storage {
    Named(PathBuf),
    Default(DefaultDir),
    /// The operator has asked for it.
    Memory,
    /// No default directory can be written, for this reason.
    Unavailable(io::Error),
}

impl Storage {
    /// Chooses the place, and enters it into `settings`, which come from `file`.
    ///
    /// # Errors
    /// If the node must not start there, or needs a directory and has none.
    pub(crate) fn prepare(settings: &mut Settings, file: Option<&Path>) -> Result<Self, Failure> {
        if file.is_none() && is_awaiting_setup(settings) {
            return Err(Failure::Settings(anyhow!(NOT_SET_UP)));
        }
        match &settings.node.data_dir {
            DataDir::Named(dir) => refuse_root_in(dir).map(|()| Self::Named(dir.clone())),
            DataDir::Off => Ok(Self::Memory),
            DataDir::Auto(_) => match DefaultDir::take(settings, file) {
                Ok(dir) => {
                    settings.node.data_dir = DataDir::Auto(Some(dir.path.clone()));
                    Ok(Self::Default(dir))
                }
                Err(cause) => {
                    // Root must not serve in the place of a node whose lists it cannot use.
                    if let Some(dir) = settings.node.data_dir.path().filter(|dir| dir.join(OCCUPANT_FILE).exists()) {
                        refuse_root_in(dir)?;
                    }
                    settings.node.data_dir = DataDir::Off;
                    settings.validate().map_err(|error| Failure::Settings(anyhow!("{cause}, and {error}")))?;
                    settings.node.data_dir = DataDir::Auto(None);
                    Ok(Self::Unavailable(cause))
                }
            },
        }
    }

    /// Writes the first line of the log.
    pub(crate) fn report(&self, warnings: &mut Warnings) {
        match self {
            Self::Named(path) | Self::Default(DefaultDir { path, .. }) => {
                tracing::info!(event = "data_dir_chosen", "keeping this node's state in {}", path.display());
            }
            Self::Memory => {
                tracing::info!(event = "data_dir_chosen", "keeping this node's state in memory: node.data_dir is off");
            }
            Self::Unavailable(cause) => warnings.add(format!(
                "this node has no data directory ({cause}), so a restart loses its state; set node.data_dir"
            )),
        }
    }

    /// Keeps a default directory for the next start of this node, which has started.
    pub(crate) fn occupy(&mut self) {
        if let Self::Default(dir) = self
            && let Err(error) = dir.occupy()
        {
            tracing::warn!(event = "data_dir_unmarked", "cannot mark {} as this node's: {error}", dir.path.display());
        }
    }
}

/// Whether a volume was provided for a settings file that nobody has written, as under the production Compose file after
/// the loss of its volumes. The defaults would put an open tracker in the place of one that may have been closed.
fn is_awaiting_setup(settings: &Settings) -> bool {
    let has_volume = config::file_to_watch(None).is_some_and(|file| file.parent().is_some_and(is_writable_volume));
    // A node that has its settings from variables goes on. A standalone one has made its own secret.
    let has_keys = settings.cluster.gossip_listen.is_some() || settings.cluster.secret_file.is_some();
    let is_standalone = |dir: &Path| dir.join(SECRET).exists() && !config::has_cluster_keys(dir);
    has_volume && !has_keys && !settings.node.data_dir.path().is_some_and(is_standalone)
}

fn is_writable_volume(dir: &Path) -> bool {
    let Ok(mounts) = procfs::process::Process::myself().and_then(|process| process.mountinfo()) else { return false };
    mounts.iter().any(|mount| mount.mount_point == dir) && access(dir, Access::WRITE_OK).is_ok()
}

/// Fails if root would leave its files in the data directory of another user, whose node could then no longer start.
fn refuse_root_in(dir: &Path) -> Result<(), Failure> {
    let owner = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.uid());
    let has_run_as_root = owner(&dir.join(LOCK_FILE)) == Some(0);
    if geteuid().is_root() && owner(dir).is_some_and(|user| user != 0) && !has_run_as_root {
        return Err(Failure::Settings(anyhow!(
            "{} belongs to another user, so root must not run a node in it; start the service with `systemctl start \
             tidings`, or see `tidings --help` for the other commands",
            dir.display()
        )));
    }
    Ok(())
}
