//! `node.data_dir`, and the directory of a node that does not name one.
//!
//! Several such nodes can run under one user, and each must get its own data back whichever starts first. A default
//! directory therefore records its [`Occupant`]. The first node gets the root, and further ones `node-2` and so on in it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tidings_common::files;
use tidings_common::volume::LOCK_FILE;

use crate::Settings;

/// The data directory of the package, the image and `tidings cluster init`.
pub const SYSTEM_DATA_DIR: &str = "/var/lib/tidings";
/// The subdirectory in which `tidings cluster init` keeps the CA.
pub const AUTHORITY_DIR: &str = "authority";
/// The subdirectory in which `tidings cluster join` keeps a node's keys.
pub const KEYS_DIR: &str = "keys";
/// The file that says which node a default directory belongs to.
pub const OCCUPANT_FILE: &str = "occupant";
/// Maximum number of default directories below one root.
const MAX_NODES: usize = 256;

/// The value of `node.data_dir`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub enum DataDir {
    /// The default directory, once one has been found.
    Auto(Option<PathBuf>),
    /// The operator has asked for a node that keeps nothing.
    Off,
    Named(PathBuf),
}

impl DataDir {
    /// Returns `None` if the node has only its memory.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Auto(path) => path.as_deref(),
            Self::Off => None,
            Self::Named(path) => Some(path),
        }
    }

    /// Whether a node has ever started in the directory.
    pub fn was_used(&self) -> bool {
        self.path().is_some_and(|dir| dir.join(LOCK_FILE).exists())
    }

    /// Whether a node has run in the directory, and has evidently ended.
    pub fn is_idle(&self) -> bool {
        let lock = self.path().and_then(|dir| File::open(dir.join(LOCK_FILE)).ok());
        lock.is_some_and(|lock| lock.try_lock_shared().is_ok())
    }
}

impl From<String> for DataDir {
    fn from(text: String) -> Self {
        match text.as_str() {
            "auto" => Self::Auto(None),
            "" | "off" => Self::Off,
            _ => Self::Named(text.into()),
        }
    }
}

impl From<DataDir> for String {
    fn from(dir: DataDir) -> Self {
        match dir {
            DataDir::Auto(_) => "auto".into(),
            DataDir::Off => "off".into(),
            DataDir::Named(path) => path.to_string_lossy().into_owned(),
        }
    }
}

/// Whether `tidings cluster` has set up a node in `dir`. Such a node has a settings file that names the directory.
pub fn has_cluster_keys(dir: &Path) -> bool {
    dir.join(KEYS_DIR).exists() || dir.join(AUTHORITY_DIR).exists()
}

/// What tells the nodes of one machine apart. An operator may change any one field, and still mean the same node.
#[derive(Deserialize, Serialize)]
struct Occupant {
    settings_file: String,
    id: String,
    listeners: Vec<String>,
}

impl Occupant {
    fn new(settings: &Settings, file: Option<&Path>) -> Self {
        let file = file.and_then(|file| fs::canonicalize(file).ok()).unwrap_or_default();
        let announce = &settings.announce;
        let listeners = announce.udp_listen.iter().chain(&announce.http_listen).chain(&settings.admin.listen);
        Self {
            settings_file: file.to_string_lossy().into_owned(),
            id: settings.node.id.clone(),
            listeners: listeners.map(ToString::to_string).collect(),
        }
    }

    fn read(dir: &Path) -> Option<Self> {
        toml::from_str(&fs::read_to_string(dir.join(OCCUPANT_FILE)).ok()?).ok()
    }

    fn differences(&self, other: &Self) -> usize {
        usize::from(self.settings_file != other.settings_file)
            + usize::from(self.id != other.id)
            + usize::from(self.listeners != other.listeners)
    }

    /// Whether a second node with these settings could run beside the first.
    fn has_free_ports(&self) -> bool {
        self.listeners.iter().all(|listener| listener.ends_with(":0"))
    }
}

/// A directory that a node may take.
struct Candidate {
    dir: PathBuf,
    /// From its occupant, or `None` if it has none.
    differences: Option<usize>,
}

/// Returns the places for default directories, in order of preference: that of systemd or of the XDG Base Directory
/// Specification if a variable names it, and otherwise the system's and the user's.
fn roots(variable: impl Fn(&str) -> Option<OsString>) -> Vec<PathBuf> {
    let path = |name: &str| std::env::split_paths(&variable(name)?).next().filter(|path| path.is_absolute());
    match path("STATE_DIRECTORY").or_else(|| Some(path("XDG_STATE_HOME")?.join("tidings"))) {
        Some(root) => vec![root],
        None => {
            let own = path("HOME").map(|home| home.join(".local/state/tidings"));
            [PathBuf::from(SYSTEM_DATA_DIR)].into_iter().chain(own).collect()
        }
    }
}

/// Returns the directories that `me` has had, the closest match first, followed by vacant ones.
fn candidates(roots: &[PathBuf], me: &Occupant) -> Vec<Candidate> {
    let mut own = Vec::new();
    let mut vacant = Vec::new();
    for root in roots {
        for number in 1..=MAX_NODES {
            let dir = if number == 1 { root.clone() } else { root.join(format!("node-{number}")) };
            match Occupant::read(&dir).map(|occupant| occupant.differences(me)) {
                _ if has_cluster_keys(&dir) => {}
                differences @ Some(0 | 1) => own.push(Candidate { dir, differences }),
                Some(_) => {}
                None => vacant.push(Candidate { dir, differences: None }),
            }
        }
    }
    own.sort_by_key(|candidate| candidate.differences);
    own.into_iter().chain(vacant).collect()
}

/// Returns `dir`, or else the closest directory above it that exists, if this user can write to that.
fn writable_base(dir: &Path) -> Option<&Path> {
    dir.ancestors().find(|dir| dir.exists()).filter(|base| access(*base, Access::WRITE_OK).is_ok())
}

/// Whether this user may run a node in `dir`, which need not exist. Root's files would lock another owner out.
fn is_ours(dir: &Path) -> bool {
    let is_foreign = |base: &Path| geteuid().is_root() && base.metadata().is_ok_and(|found| found.uid() != 0);
    writable_base(dir).is_some_and(|base| !is_foreign(base))
}

/// Finds the default directory of the node with these settings, unless they name one. Nothing is written. Root's commands
/// find that of the service, which runs as another user.
pub(crate) fn resolve(settings: &mut Settings, file: Option<&Path>) {
    if matches!(settings.node.data_dir, DataDir::Auto(_)) {
        let candidates = candidates(&roots(|name| std::env::var_os(name)), &Occupant::new(settings, file));
        let found = candidates.into_iter().find(|it| it.differences.is_some() || writable_base(&it.dir).is_some());
        settings.node.data_dir = DataDir::Auto(found.map(|it| it.dir));
    }
}

/// A default directory, which no other node takes while this value lives.
pub struct DefaultDir {
    pub path: PathBuf,
    occupant: Occupant,
    /// The locked file of the occupant.
    file: File,
}

impl DefaultDir {
    /// Takes the default directory of a starting node, and creates it if necessary. `file` is its settings file.
    ///
    /// # Errors
    /// If no directory can be written, or the node's own no longer can.
    pub fn take(settings: &Settings, file: Option<&Path>) -> io::Result<Self> {
        Self::take_below(&roots(|name| std::env::var_os(name)), Occupant::new(settings, file))
    }

    fn take_below(roots: &[PathBuf], occupant: Occupant) -> io::Result<Self> {
        for Candidate { dir, differences } in candidates(roots, &occupant) {
            let is_same_node = differences == Some(0) && !occupant.has_free_ports();
            let failed = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
            match (is_ours(&dir), is_same_node) {
                (true, _) => {}
                (false, true) => return Err(failed(io::ErrorKind::PermissionDenied.into())),
                (false, false) => continue,
            }
            files::make_dir(&dir).map_err(failed)?;
            let mut file = File::options().create(true).append(true).open(dir.join(OCCUPANT_FILE)).map_err(failed)?;
            let named = DataDir::Named(dir.clone());
            let is_free = file.try_lock().is_ok() && (!named.was_used() || named.is_idle());
            // The same node may still be stopping. Its successor waits for it, as in a directory that is named.
            if !is_free && !is_same_node {
                continue;
            }
            if differences.is_none() {
                // Shows that the disk has room.
                file.write_all(b"\n").map_err(failed)?;
            }
            return Ok(Self { path: dir, occupant, file });
        }
        let roots: Vec<_> = roots.iter().map(|root| root.display().to_string()).collect();
        Err(io::Error::other(format!("this user cannot write to {}", roots.join(" or "))))
    }

    /// Records that the directory is this node's. A node that has failed to start must not call this, or its empty
    /// directory would later match better than the one with its data.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn occupy(&mut self) -> io::Result<()> {
        if Occupant::read(&self.path).is_some_and(|known| known.differences(&self.occupant) == 0) {
            return Ok(());
        }
        // In place, because the lock is on this file.
        self.file.set_len(0)?;
        self.file.write_all(toml::to_string(&self.occupant).map_err(io::Error::other)?.as_bytes())?;
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(root: &Path, file: &str, id: &str, port: u16) -> DefaultDir {
        let occupant = Occupant { settings_file: file.into(), id: id.into(), listeners: vec![format!("[::]:{port}")] };
        let mut dir = DefaultDir::take_below(&[root.to_owned()], occupant).unwrap();
        dir.occupy().unwrap();
        dir
    }

    #[test]
    fn each_node_gets_its_own_directory_back_in_any_order() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let first = start(root, "", "tidings", 1);
        let second = start(root, "", "tidings", 2).path;
        assert_eq!((&*first.path, &second), (root, &root.join("node-2")));
        drop(first);
        assert_eq!(start(root, "", "tidings", 2).path, second);
        assert_eq!(start(root, "other.toml", "tidings", 3).path, root.join("node-3"));
        assert_eq!(start(root, "", "tidings", 1).path, root);
    }

    #[test]
    fn node_keeps_its_directory_through_one_change_at_a_time() {
        let root = tempfile::tempdir().unwrap();
        for (file, id, port) in [("", "a", 1), ("", "a", 2), ("", "b", 2), ("b.toml", "b", 2)] {
            assert_eq!(start(root.path(), file, id, port).path, root.path());
        }
    }

    #[test]
    fn successor_waits_for_the_directory_unless_both_can_run() {
        let root = tempfile::tempdir().unwrap();
        for (id, port, is_shared) in [("a", 1, true), ("b", 0, false)] {
            let running = start(root.path(), "", id, port);
            assert_eq!(start(root.path(), "", id, port).path == running.path, is_shared);
        }
    }

    #[test]
    fn directory_of_a_cluster_node_is_never_taken() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(KEYS_DIR)).unwrap();
        assert_eq!(start(root.path(), "", "tidings", 1).path, root.path().join("node-2"));
    }

    #[test]
    fn variables_choose_the_root() {
        let with = |set: &[(&str, &str)]| roots(|name| set.iter().find(|it| it.0 == name).map(|it| it.1.into()));
        assert_eq!(with(&[("HOME", "/h")]), [Path::new(SYSTEM_DATA_DIR), Path::new("/h/.local/state/tidings")]);
        assert_eq!(with(&[("HOME", "/h"), ("XDG_STATE_HOME", "/x")]), [Path::new("/x/tidings")]);
        assert_eq!(with(&[("STATE_DIRECTORY", "/s:/t"), ("XDG_STATE_HOME", "/x")]), [Path::new("/s")]);
        assert_eq!(with(&[("XDG_STATE_HOME", "relative")]), [Path::new(SYSTEM_DATA_DIR)]);
    }
}
