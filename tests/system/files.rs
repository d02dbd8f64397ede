//! What a node has stored.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Returns the contents of all files below `dir`, except those that a running node removes meanwhile.
///
/// # Panics
/// Panics if anything else cannot be read, so that a search of the result cannot pass for lack of input.
pub fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(read_tree(&path));
            continue;
        }
        match fs::read(&path) {
            Ok(bytes) => {
                files.insert(path, bytes);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => panic!("cannot read {}: {error}", path.display()),
        }
    }
    files
}
