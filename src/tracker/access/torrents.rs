//! The file-based torrent allow or deny list.

use std::path::Path;

use tidings_config::{AccessMode, Acl};
use tidings_protocol::{InfoHash, Torrent};

use super::info_hashes::InfoHashes;
use super::list_file::{ListError, first_field, read_list};

/// An allow list or deny list of info hashes.
#[derive(Clone, Debug, Default)]
pub enum TorrentList {
    /// Every info hash is served.
    #[default]
    Off,
    /// Only the listed info hashes are served.
    Allow(InfoHashes),
    /// The listed info hashes are rejected.
    Deny(InfoHashes),
}

impl TorrentList {
    /// Loads the configured file with [`read_torrents`].
    ///
    /// # Errors
    /// Fails if the file is unreadable or has an invalid line.
    pub fn load(settings: &Acl) -> Result<Self, ListError> {
        match (settings.mode, &settings.torrents_file) {
            (AccessMode::Allow, Some(path)) => load(path).map(Self::Allow),
            (AccessMode::Allow, None) => Ok(Self::Allow(InfoHashes::default())),
            (AccessMode::Deny, Some(path)) => load(path).map(Self::Deny),
            _ => Ok(Self::Off),
        }
    }

    /// Whether requests for `info_hash` are served.
    #[inline]
    pub fn permits(&self, info_hash: &InfoHash) -> bool {
        match self {
            Self::Off => true,
            Self::Allow(hashes) => hashes.contains(info_hash),
            Self::Deny(hashes) => !hashes.contains(info_hash),
        }
    }
}

fn load(path: &Path) -> Result<InfoHashes, ListError> {
    Ok(read_torrents(path, "acl.torrents_file")?.into_iter().collect())
}

/// Reads a file with one info hash or magnet link per line, optionally followed by a name. `key` names it in errors.
///
/// # Errors
/// Fails if the file is unreadable or has an invalid line.
pub fn read_torrents(path: &Path, key: &'static str) -> Result<Vec<InfoHash>, ListError> {
    let mut hashes = Vec::new();
    read_list(path, key, "an info hash or a magnet link", |line| {
        // The name in a link may contain a comma.
        let entry = if line.starts_with(b"magnet:") {
            line.split(u8::is_ascii_whitespace).next()
        } else {
            Some(first_field(line))
        };
        let Some(torrent) = entry.and_then(|entry| Torrent::parse(str::from_utf8(entry).ok()?)) else { return false };
        hashes.extend(torrent.info_hashes());
        true
    })?;
    Ok(hashes)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    const LISTED: InfoHash = InfoHash([0xab; 20]);
    const OTHER: InfoHash = InfoHash([0xcd; 20]);

    fn list(mode: AccessMode, content: &[u8]) -> Result<TorrentList, ListError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        TorrentList::load(&Acl { mode, torrents_file: Some(file.path().to_owned()), ..Acl::default() })
    }

    #[test]
    fn applies_allow_and_deny_modes() {
        let content = format!("# ours\n\n  {LISTED}  # caf\u{e9}\r\n");
        let [allow, deny] = [AccessMode::Allow, AccessMode::Deny].map(|mode| list(mode, content.as_bytes()).unwrap());
        assert!(allow.permits(&LISTED) && !allow.permits(&OTHER));
        assert!(!deny.permits(&LISTED) && deny.permits(&OTHER));
        assert!(TorrentList::Off.permits(&LISTED));
        // An empty list permits nothing, or everything.
        assert!(!list(AccessMode::Allow, b"").unwrap().permits(&OTHER));
        assert!(list(AccessMode::Deny, b"").unwrap().permits(&OTHER));
    }

    #[test]
    fn accepts_names_after_hashes() {
        for name in [" Some name", "\tSome #1", ",name", ";name", "#name"] {
            assert!(list(AccessMode::Allow, format!("{LISTED}{name}").as_bytes()).unwrap().permits(&LISTED), "{name}");
        }
    }

    #[test]
    fn accepts_non_utf8_comments() {
        let content = b"# caf\xe9\nabababababababababababababababababababab\n";
        assert!(list(AccessMode::Allow, content).unwrap().permits(&LISTED));
    }

    #[test]
    fn errors_include_file_and_line() {
        let error = list(AccessMode::Deny, format!("{LISTED}\n\n{LISTED}00\n").as_bytes()).unwrap_err().to_string();
        assert!(error.contains(":3: expected an info hash"), "{error}");
        let settings =
            Acl { mode: AccessMode::Allow, torrents_file: Some(PathBuf::from("/nonexistent/list")), ..Acl::default() };
        let error = TorrentList::load(&settings).unwrap_err().to_string();
        assert!(error.contains("/nonexistent/list") && error.contains("acl.torrents_file"), "{error}");
    }
}
