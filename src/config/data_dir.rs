//! `node.data_dir`, and the directory of a node that does not name one.
//!
//! Each user has one default place, which depends neither on the settings nor on the state of the disk. A node that
//! went elsewhere because of either would start empty, and so would open a closed tracker.
//!
//! Release 0.6.0 chose among several directories, and its data must not be passed over. Moving that data would hide it
//! from a rollback, so the first start only notes in the default place where the data is.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use itertools::Itertools;
use rustix::fs::{Access, access};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tidings_common::volume::LOCK_FILE;
use tidings_common::{files, format};

use crate::Settings;

/// The data directory of the package, the image and `tidings cluster init`.
pub const SYSTEM_DATA_DIR: &str = "/var/lib/tidings";
/// The subdirectory in which `tidings cluster init` keeps the CA.
pub const AUTHORITY_DIR: &str = "authority";
/// The subdirectory in which `tidings cluster join` keeps a node's keys.
pub const KEYS_DIR: &str = "keys";
/// The file that describes the last node in a default directory. Release 0.6.0 finds its directory by it.
const OCCUPANT_FILE: &str = "occupant";
/// The file in the default place that has the path of the data, relative to that place.
const POINTER_FILE: &str = "data-dir";

/// The value of `node.data_dir`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub enum DataDir {
    /// The default directory, once it has been found.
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
        let lock = self.path().and_then(|dir| fs::File::open(dir.join(LOCK_FILE)).ok());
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

/// Returns the subdirectories of `dir` in which `tidings cluster` has put the keys of a cluster.
pub fn cluster_key_dirs(dir: &Path) -> Vec<PathBuf> {
    let dirs = [(KEYS_DIR, "gossip.keys"), (AUTHORITY_DIR, "ca.pem")].into_iter();
    dirs.filter(|(name, file)| dir.join(name).join(file).exists()).map(|(name, _)| dir.join(name)).collect()
}

/// Whether a node, a restore or `tidings cluster` has written to `dir`.
pub fn has_data(dir: &Path) -> bool {
    dir.join(format::marker(format::VERSION)).exists() || !cluster_key_dirs(dir).is_empty()
}

/// What has told the nodes of one user apart in release 0.6.0.
#[derive(Deserialize, Serialize, PartialEq)]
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

    fn is_in(&self, dir: &Path) -> bool {
        fs::read_to_string(dir.join(OCCUPANT_FILE)).is_ok_and(|text| toml::from_str(&text).as_ref() == Ok(self))
    }
}

/// A reason why a node cannot tell which directory is its own.
#[derive(Debug, thiserror::Error)]
pub enum DefaultDirError {
    #[error(
        "this node's data may be in any of these directories, so add node.data_dir = \"DIRECTORY\" to its settings, or \
         start it with --set node.data_dir=DIRECTORY:\n  {}",
        .0.iter().map(|dir| dir.display()).join("\n  ")
    )]
    Several(Vec<PathBuf>),
    #[error(
        "this node's data was in {}, but is gone; put it back, set node.data_dir, or delete {} to start without it",
        dir.display(),
        pointer.display()
    )]
    Gone { dir: PathBuf, pointer: PathBuf },
}

/// The directory of a node whose settings name none.
pub struct DefaultDir {
    pub path: PathBuf,
    /// The user's default place. It is `path` too, unless the data was found elsewhere.
    place: PathBuf,
    occupant: Occupant,
}

impl DefaultDir {
    /// Finds the directory of the node with these settings, which come from `file`. Nothing is written.
    ///
    /// # Errors
    /// If more than one directory may be the node's, or its directory has vanished.
    pub fn find(settings: &Settings, file: Option<&Path>) -> Result<Self, DefaultDirError> {
        let variable = |name| env::split_paths(&env::var_os(name)?).next().filter(|path| path.is_absolute());
        let system = Some(PathBuf::from(SYSTEM_DATA_DIR)).filter(|dir| is_own(dir));
        let chosen = variable("XDG_STATE_HOME").map(|dir| dir.join("tidings"));
        let home = variable("HOME").map(|dir| dir.join(".local/state/tidings"));
        // Root's commands must find the data of the service, which runs as another user.
        let place = chosen.or(system.clone()).or(home.clone().filter(|_| !geteuid().is_root()));
        let place = place.unwrap_or_else(|| SYSTEM_DATA_DIR.into());
        // Any process that a service starts inherits its STATE_DIRECTORY, so no new data is put there.
        let others = [system, home, variable("STATE_DIRECTORY")].into_iter().flatten();
        Self::find_in(place, others, Occupant::new(settings, file))
    }

    fn find_in(
        place: PathBuf,
        others: impl IntoIterator<Item = PathBuf>,
        occupant: Occupant,
    ) -> Result<Self, DefaultDirError> {
        let pointer = place.join(POINTER_FILE);
        let noted = fs::read(&pointer).ok().map(|path| place.join(OsStr::from_bytes(&path)));
        let noted: Option<PathBuf> = noted.map(|path| path.components().collect());
        let dirs = [place.clone()].into_iter().chain(others).flat_map(with_numbered);
        let found: Vec<_> = dirs.filter(|dir| has_data(dir)).unique_by(|dir| fs::canonicalize(dir).ok()).collect();
        let matching: Vec<_> = found.iter().filter(|dir| occupant.is_in(dir)).cloned().collect();
        let candidates = match noted {
            Some(dir) if dir != place && !has_data(&dir) => return Err(DefaultDirError::Gone { dir, pointer }),
            Some(dir) if occupant.is_in(&dir) => vec![dir],
            // Another match means either a second node, or the first one with the settings of an old trial.
            Some(dir) => [vec![dir], matching].concat(),
            None if matching.len() == 1 => matching,
            None => found,
        };
        let path = match &candidates[..] {
            [] => place.clone(),
            [only] => only.clone(),
            _ => return Err(DefaultDirError::Several(candidates)),
        };
        Ok(Self { path, place, occupant })
    }

    /// Makes later starts use this directory, in this release and after a rollback. Call it once the node has started.
    ///
    /// # Errors
    /// If a file cannot be written. The next start then searches again.
    pub fn settle(&self) -> io::Result<()> {
        let occupant = toml::to_string(&self.occupant).map_err(io::Error::other)?;
        files::replace(&self.path.join(OCCUPANT_FILE), occupant.as_bytes())?;
        // Root's file would lock the owner of the place out.
        if self.place.metadata().is_ok_and(|place| place.uid() != geteuid().as_raw()) && self.place != self.path {
            return Ok(());
        }
        files::make_dir(&self.place)?;
        let path = self.path.strip_prefix(&self.place).unwrap_or(&self.path);
        files::replace(&self.place.join(POINTER_FILE), path.as_os_str().as_bytes())
    }
}

/// Whether the system's directory is for this user. Its owner counts too, because a read-only disk must not change that.
fn is_own(dir: &Path) -> bool {
    let is_owner = |path: &Path| path.metadata().is_ok_and(|found| found.uid() == geteuid().as_raw());
    if is_owner(dir) || is_owner(&dir.join(LOCK_FILE)) {
        return true;
    }
    !geteuid().is_root() && access(dir, Access::WRITE_OK).is_ok()
}

/// Returns `dir`, and the directories `node-2` and so on in it, where release 0.6.0 has put further nodes.
fn with_numbered(dir: PathBuf) -> Vec<PathBuf> {
    let is_numbered = |name: &str| name.strip_prefix("node-").is_some_and(|number| number.parse::<u16>().is_ok());
    let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
    let numbered = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_numbered));
    [dir].into_iter().chain(numbered.map(|entry| entry.path()).sorted()).collect()
}

/// Enters the default directory into settings that name none. If it is uncertain, a command goes on without it.
pub(crate) fn resolve(settings: &mut Settings, file: Option<&Path>) {
    if matches!(settings.node.data_dir, DataDir::Auto(_)) {
        settings.node.data_dir = DataDir::Auto(DefaultDir::find(settings, file).ok().map(|dir| dir.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn occupant(id: &str) -> Occupant {
        Occupant { settings_file: String::new(), id: id.into(), listeners: Vec::new() }
    }

    /// A user whose default place is `place`, and who has had `other` too.
    struct User(tempfile::TempDir);

    impl User {
        /// Each directory has the data of the node with the given ID.
        fn with_data(dirs: &[(&str, &str)]) -> Self {
            let root = tempfile::tempdir().unwrap();
            for (dir, id) in dirs {
                let dir = root.path().join(dir);
                fs::create_dir_all(&dir).unwrap();
                format::mark_dir(&dir).unwrap();
                fs::write(dir.join(OCCUPANT_FILE), toml::to_string(&occupant(id)).unwrap()).unwrap();
            }
            Self(root)
        }

        /// Returns the directory in which the node starts, or the error.
        fn start(&self, id: &str) -> String {
            let root = self.0.path();
            match DefaultDir::find_in(root.join("place"), [root.join("other"), root.join("place")], occupant(id)) {
                Ok(dir) => {
                    files::make_dir(&dir.path).unwrap();
                    dir.settle().unwrap();
                    dir.path.strip_prefix(root).unwrap().display().to_string()
                }
                Err(error) => error.to_string().replace(&format!("{}/", root.display()), ""),
            }
        }
    }

    #[test]
    fn sole_directory_with_data_is_used_whatever_the_settings_are() {
        assert_eq!(User::with_data(&[]).start("a"), "place");
        for dir in ["place", "place/node-7", "other", "other/node-2"] {
            assert_eq!(User::with_data(&[(dir, "a")]).start("b"), dir);
        }
    }

    #[test]
    fn only_an_exact_match_decides_between_directories_and_it_does_so_once() {
        let user = User::with_data(&[("place", "a"), ("place/node-2", "b"), ("other", "c")]);
        assert!(user.start("d").ends_with(":\n  place\n  place/node-2\n  other"));
        assert_eq!(["b", "d", "e"].map(|id| user.start(id)), ["place/node-2"; 3]);
        assert!(occupant("e").is_in(&user.0.path().join("place/node-2")), "a rollback would not find it");
        assert!(user.start("c").ends_with(":\n  place/node-2\n  other"));
        assert!(User::with_data(&[("place", "a"), ("other", "a")]).start("a").contains("any of these"));
    }

    #[test]
    fn vanished_data_is_not_replaced_by_an_empty_directory() {
        let user = User::with_data(&[("other", "a")]);
        assert_eq!(user.start("a"), "other");
        fs::remove_dir_all(user.0.path().join("other")).unwrap();
        assert!(user.start("a").contains("was in other, but is gone"));
    }
}
