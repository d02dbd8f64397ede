//! Which info hashes the tracker serves.

use std::path::Path;

use super::info_hashes::InfoHashes;
use super::list_file::{ListError, read_list};
use tidings_common::config::{AccessList, AccessMode};
use tidings_protocol::InfoHash;

/// A list of info hashes to serve, or not to serve.
#[derive(Clone, Debug, Default)]
pub enum TorrentList {
    /// Every info hash is served.
    #[default]
    Off,
    /// Only these are served.
    Allow(InfoHashes),
    /// All but these are served.
    Deny(InfoHashes),
}

impl TorrentList {
    /// The list that the settings name: one info hash a line.
    ///
    /// # Errors
    /// When its file cannot be read or holds something else.
    pub fn load(settings: &AccessList) -> Result<Self, ListError> {
        match (settings.mode, &settings.path) {
            (AccessMode::Allow, Some(path)) => load(path).map(Self::Allow),
            (AccessMode::Allow, None) => Ok(Self::Allow(InfoHashes::default())),
            (AccessMode::Deny, Some(path)) => load(path).map(Self::Deny),
            _ => Ok(Self::Off),
        }
    }

    /// See [`InfoHashes::touch`].
    pub fn touch(&self, info_hashes: &[InfoHash]) {
        if let Self::Allow(hashes) | Self::Deny(hashes) = self {
            hashes.touch(info_hashes);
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
    let mut hashes: Vec<InfoHash> = Vec::new();
    read_list(path, "access_list.path", "an info hash of 40 hexadecimal digits", |line| {
        let hash = std::str::from_utf8(line).ok().and_then(|text| text.parse::<InfoHash>().ok());
        hashes.extend(hash);
        hash.is_some()
    })?;
    Ok(hashes.into_iter().collect())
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
        TorrentList::load(&AccessList { mode, path: Some(file.path().to_owned()) })
    }

    #[test]
    fn each_mode_decides_as_it_says() {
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
    fn a_comment_need_not_be_utf8() {
        let content = b"# caf\xe9\nabababababababababababababababababababab\n";
        assert!(list(AccessMode::Allow, content).unwrap().permits(&LISTED));
    }

    #[test]
    fn an_error_names_the_file_and_the_line() {
        let error = list(AccessMode::Deny, format!("{LISTED}\n\n{LISTED}00\n").as_bytes()).unwrap_err().to_string();
        assert!(error.contains(":3: expected an info hash"), "{error}");
        let settings = AccessList { mode: AccessMode::Allow, path: Some(PathBuf::from("/nonexistent/list")) };
        let error = TorrentList::load(&settings).unwrap_err().to_string();
        assert!(error.contains("/nonexistent/list") && error.contains("access_list.path"), "{error}");
    }
}
