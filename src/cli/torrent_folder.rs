//! Folders of torrent files, which other programs may be writing to.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use tidings_common::text::printable;
use tidings_protocol::Torrent;
use tidings_tools::failure::Failure;
use walkdir::{DirEntry, WalkDir};

/// The torrents in a folder and its subfolders, sorted by path.
#[derive(Default)]
pub(crate) struct TorrentFolder {
    pub torrents: Vec<(PathBuf, Torrent)>,
    /// An error message for each torrent file or subfolder that cannot be read.
    pub unreadable: Vec<String>,
}

impl TorrentFolder {
    pub(crate) fn read(folder: &Path) -> Self {
        // Editors, rsync and macOS leave hidden files beside the real ones.
        let is_visible =
            |entry: &DirEntry| entry.depth() == 0 || !entry.file_name().as_encoded_bytes().starts_with(b".");
        // Each link that leads to a folder again would multiply the work below it.
        let mut visited = HashSet::new();
        let mut is_new = |entry: &DirEntry| {
            !entry.file_type().is_dir() || entry.metadata().map_or(true, |it| visited.insert((it.dev(), it.ino())))
        };
        let entries = WalkDir::new(folder).follow_links(true).sort_by_file_name().into_iter();
        let mut found = Self::default();
        for entry in entries.filter_entry(|entry| is_visible(entry) && is_new(entry)) {
            match entry {
                // Opening a named pipe would wait for its writer.
                Ok(entry) if entry.file_type().is_file() && is_torrent_file(entry.path()) => {
                    match Torrent::read(entry.path()) {
                        Ok(torrent) => found.torrents.push((entry.into_path(), torrent)),
                        Err(error) => found.unreadable.push(error.to_string()),
                    }
                }
                Err(error) if may_hide_torrents(&error) => found.unreadable.push(error.to_string()),
                Ok(_) | Err(_) => {}
            }
        }
        found
    }
}

/// A link to an enclosing folder hides nothing, nor does a dangling link such as `latest.iso`. One with a name such as
/// `archive` or `12.1` may lead to a folder on a disk that is not mounted.
fn may_hide_torrents(error: &walkdir::Error) -> bool {
    let (Some(path), Some(cause)) = (error.path(), error.io_error()) else { return error.loop_ancestor().is_none() };
    let is_dangling = path.is_symlink() && !path.exists() && cause.kind() != ErrorKind::PermissionDenied;
    let is_file = path.extension().is_some_and(|it| it.as_encoded_bytes().iter().any(u8::is_ascii_alphabetic));
    is_torrent_file(path) || !(is_dangling && is_file)
}

pub(crate) fn is_torrent_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("torrent")) && !path.is_dir()
}

/// Fails with exit code 3 if anything is `unreadable`, and names it after the `consequence`.
pub(crate) fn check_readable(unreadable: &[String], consequence: &str) -> Result<(), Failure> {
    let lines: String = unreadable.iter().map(|error| format!("\n  {}", printable(error))).collect();
    if lines.is_empty() { Ok(()) } else { Err(Failure::Unfinished(anyhow!("{consequence}:{lines}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_is_visited_once_however_many_links_lead_to_it() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        std::fs::create_dir(&shared).unwrap();
        std::fs::write(shared.join("empty.torrent"), "").unwrap();
        for link in ["latest", "stable"] {
            std::os::unix::fs::symlink(&shared, root.path().join(link)).unwrap();
        }
        assert_eq!(TorrentFolder::read(root.path()).unreadable.len(), 1);
    }
}
