//! The file-based torrent allow or deny list.

use tidings_protocol::InfoHash;

use super::info_hashes::InfoHashes;

/// An allow list or deny list of info hashes.
#[derive(Clone, Debug, Default)]
pub enum TorrentList {
    /// There is no file.
    #[default]
    Off,
    /// The listed info hashes are served even by a closed tracker.
    Allow(InfoHashes),
    /// The listed info hashes are rejected.
    Deny(InfoHashes),
}

impl TorrentList {
    #[inline]
    pub fn allows(&self, info_hash: &InfoHash) -> bool {
        matches!(self, Self::Allow(hashes) if hashes.contains(info_hash))
    }

    #[inline]
    pub fn denies(&self, info_hash: &InfoHash) -> bool {
        matches!(self, Self::Deny(hashes) if hashes.contains(info_hash))
    }
}
