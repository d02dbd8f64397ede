//! The torrents that have both a v1 and a v2 info hash (BEP 52).

use tidings_protocol::InfoHash;

use crate::metadata::{Index, RowMap};

/// The known pairs of hashes. Clones share their data.
#[derive(Clone, Debug, Default)]
pub struct Hybrids {
    by_v1: RowMap<InfoHash, InfoHash>,
    by_v2: RowMap<InfoHash, InfoHash>,
}

impl Hybrids {
    #[inline]
    pub(crate) fn v1_of(&self, v2: &InfoHash) -> Option<InfoHash> {
        self.by_v2.get(v2).copied()
    }

    pub fn v2_of(&self, v1: &InfoHash) -> Option<InfoHash> {
        self.by_v1.get(v1).copied()
    }

    /// Returns the hash that stands for a torrent, which for a hybrid is its v1 hash.
    pub fn main(&self, hash: InfoHash) -> InfoHash {
        self.v1_of(&hash).unwrap_or(hash)
    }

    /// Returns the one or two hashes of the torrent that has this one.
    pub fn both(&self, hash: InfoHash) -> impl Iterator<Item = InfoHash> + use<> {
        let main = self.main(hash);
        [main].into_iter().chain(self.v2_of(&main))
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (InfoHash, InfoHash)> {
        self.by_v1.iter().copied()
    }

    /// Returns the hashes whose partner differs from that in `earlier`.
    pub(crate) fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = InfoHash> {
        self.by_v1.changes_since(&earlier.by_v1).chain(self.by_v2.changes_since(&earlier.by_v2)).map(|(hash, _)| *hash)
    }

    /// Gives `v1` a partner or none. Returns false, and leaves it without one, if either hash belongs to another pair.
    pub(crate) fn set(&mut self, v1: InfoHash, v2: Option<InfoHash>) -> bool {
        if self.v2_of(&v1) == v2 {
            return true;
        }
        if let Some(earlier) = self.v2_of(&v1) {
            self.by_v1.remove(&v1);
            self.by_v2.remove(&earlier);
        }
        let Some(v2) = v2.filter(|v2| *v2 != v1) else { return true };
        let is_free = [v1, v2].iter().all(|hash| self.v1_of(hash).is_none() && self.v2_of(hash).is_none());
        if is_free {
            self.by_v1.insert(v1, v2);
            self.by_v2.insert(v2, v1);
        }
        is_free
    }
}
