//! Samples that are directories.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use super::Format;
use crate::files;

/// The contents of all files below a directory, by relative path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree(pub BTreeMap<PathBuf, Vec<u8>>);

impl Tree {
    /// Reads the files below `dir`.
    pub fn read(dir: &Path) -> Self {
        let mut tree = Self::default();
        for entry in fs::read_dir(dir).expect("cannot list the directory") {
            let name = PathBuf::from(entry.expect("cannot list the directory").file_name());
            let path = dir.join(&name);
            if path.is_dir() {
                tree.0.extend(Self::read(&path).0.into_iter().map(|(file, bytes)| (name.join(file), bytes)));
            } else {
                tree.0.insert(name, fs::read(path).expect("cannot read the file"));
            }
        }
        tree
    }

    /// Writes the files below `dir`. Only their owner can read them, as a node demands of keys.
    pub fn write(&self, dir: &Path) {
        for (file, bytes) in &self.0 {
            let path = dir.join(file);
            files::make_dir(path.parent().unwrap_or(dir)).expect("cannot create the directory");
            files::create(&path).and_then(|mut file| file.write_all(bytes)).expect("cannot write the file");
        }
    }
}

impl Format {
    /// Asserts that `dir` has exactly the files of the sample `name` of this build's version.
    #[track_caller]
    pub fn assert_tree_unchanged(&self, name: &str, dir: &Path) {
        let written = Tree::read(dir);
        let frozen = self.trees(name, || written.clone()).pop().unwrap_or_default();
        let paths = |tree: &Tree| tree.0.keys().map(|file| file.display().to_string()).collect::<Vec<_>>();
        assert_eq!(paths(&frozen), paths(&written), "the format {:?} has changed: raise the version", self.name);
        for (file, bytes) in &written.0 {
            self.assert_unchanged(&format!("{name}/{}", file.display()), bytes);
        }
    }

    /// Returns the sample `name` of every version, oldest first. With `UPDATE_GOLDEN=1`, `write` creates that of this
    /// build's version if it is missing.
    #[track_caller]
    pub fn trees(&self, name: &str, write: impl FnOnce() -> Tree) -> Vec<Tree> {
        let current = self.path(self.version, name);
        if self.creates_samples && !current.exists() {
            write().write(&current);
        }
        assert!(current.exists(), "{} is missing; UPDATE_GOLDEN=1 creates it", self.describe(self.version, name));
        let paths = (1..=self.version).map(|version| self.path(version, name));
        paths.skip_while(|path| !path.exists()).map(|path| Tree::read(&path)).collect()
    }
}
