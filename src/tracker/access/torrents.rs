//! The file-based torrent allow or deny list.

use tidings_protocol::InfoHash;

use super::info_hashes::InfoHashes;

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
