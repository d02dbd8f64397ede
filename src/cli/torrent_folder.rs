//! Folders of torrent files, which other programs may be writing to.

use std::collections::HashSet;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use tidings_protocol::Torrent;
use tidings_tools::failure::Failure;
use walkdir::{DirEntry, WalkDir};

/// What Transmission, Vuze and µTorrent append to the name of a file that they have found in a watched folder.
const WATCHED_SUFFIXES: [&str; 3] = ["added", "imported", "loaded"];

/// The torrents in a folder and its subfolders, sorted by path.
#[derive(Default)]
pub(crate) struct TorrentFolder {
    pub torrents: Vec<(PathBuf, Torrent)>,
    /// The torrents in files that are hidden or not named like torrent files, except for copies of the others.
    pub skipped: Vec<(PathBuf, Torrent)>,
    /// An error message for each torrent file or subfolder that cannot be read.
    pub unreadable: Vec<String>,
}

impl TorrentFolder {
    pub(crate) fn read(folder: &Path) -> Self {
        // Editors, rsync and macOS leave hidden files beside the real ones, and a hidden folder may be the trash.
        let is_hidden = |entry: &DirEntry| entry.depth() > 0 && entry.file_name().as_encoded_bytes().starts_with(b".");
        // Each link that leads to a folder again would multiply the work below it.
        let mut visited = HashSet::new();
        let mut is_new = |entry: &DirEntry| {
            !entry.file_type().is_dir() || entry.metadata().map_or(true, |it| visited.insert((it.dev(), it.ino())))
        };
        let entries = WalkDir::new(folder).follow_links(true).sort_by_file_name().into_iter();
        let mut found = Self::default();
        for entry in entries.filter_entry(|entry| !(is_hidden(entry) && entry.file_type().is_dir()) && is_new(entry)) {
            match entry {
                // Opening a named pipe would wait for its writer.
                Ok(entry) if !entry.file_type().is_file() => {}
                Ok(entry) if is_torrent_file(entry.path()) && !is_hidden(&entry) => match Torrent::read(entry.path()) {
                    Ok(torrent) => found.torrents.push((entry.into_path(), torrent)),
                    Err(error) => found.unreadable.push(error.to_string()),
                },
                Ok(entry) if is_bencode(entry.path()) => {
                    found.skipped.extend(Torrent::read(entry.path()).map(|torrent| (entry.into_path(), torrent)));
                }
                Err(error) if may_hide_torrents(&error) => found.unreadable.push(error.to_string()),
                Ok(_) | Err(_) => {}
            }
        }
        let known: HashSet<_> = found.torrents.iter().map(|(_, torrent)| torrent.info_hash).collect();
        found.skipped.retain(|(_, torrent)| !known.contains(&torrent.info_hash));
        found
    }
}

/// Whether a file begins like a dictionary (BEP 3). The folder may also hold the content of its torrents.
fn is_bencode(path: &Path) -> bool {
    let mut start = [0; 4];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && matches!(start, [b'd', b'1'..=b'9', b':', _] | [b'd', b'1'..=b'9', b'0'..=b'9', b':'])
}

/// A link to an enclosing folder hides nothing, nor does a dangling link such as `latest.iso`. One with a name such as
/// `archive` or `12.1` may lead to a folder on a disk that is not mounted.
fn may_hide_torrents(error: &walkdir::Error) -> bool {
    let (Some(path), Some(cause)) = (error.path(), error.io_error()) else { return error.loop_ancestor().is_none() };
    let is_dangling = path.is_symlink() && !path.exists() && cause.kind() != ErrorKind::PermissionDenied;
    let is_file = path.extension().is_some_and(|it| it.as_encoded_bytes().iter().any(u8::is_ascii_alphabetic));
    let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    !(is_hidden && error.depth() > 0) && (is_torrent_file(path) || !(is_dangling && is_file))
}

pub(crate) fn is_torrent_file(path: &Path) -> bool {
    let ends_in = |path: &Path, suffix| path.extension().is_some_and(|it| it.eq_ignore_ascii_case(suffix));
    let is_renamed = WATCHED_SUFFIXES.iter().any(|suffix| ends_in(path, *suffix));
    (ends_in(path, "torrent") || is_renamed && ends_in(&path.with_extension(""), "torrent")) && !path.is_dir()
}

/// Fails with exit code 3 if anything is `unreadable`, and names it after the `consequence`.
pub(crate) fn check_readable(unreadable: &[String], consequence: &str) -> Result<(), Failure> {
    let lines: String = unreadable.iter().map(|error| format!("\n  {error}")).collect();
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
