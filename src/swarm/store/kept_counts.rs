//! The completed counts that listed torrents keep while they have no swarm.
//!
//! A count is either in its swarm or here, never in both. Scans and digests show a kept count as a swarm without records,
//! so snapshots, repairs and handovers carry it like any other. It takes about 30 bytes.

use std::fmt::Debug;
use std::sync::Arc;

use tidings_protocol::InfoHash;

use super::Store;
use crate::index::Index;
use crate::record::AddressFamily;
use crate::slab::Slab;

/// The torrents whose completed counts outlive their swarms.
pub trait Listing: Debug + Send + Sync {
    /// Whether the torrent keeps its count.
    fn keeps_count(&self, info_hash: &InfoHash) -> bool;
}

#[derive(Debug, Default)]
pub(super) struct KeptCounts {
    listing: Option<Arc<dyn Listing>>,
    pub(super) counts: Slab<(InfoHash, u32)>,
    /// One per partition, or none before the first count.
    pub(super) indexes: Vec<Index>,
    /// The counts below this position have yet to be checked against a new listing.
    unchecked: usize,
}

impl<F: AddressFamily> Store<F> {
    /// Replaces the listing. [`Store::drop_unlisted`] applies it to the counts that are kept already.
    pub fn set_listing(&mut self, listing: Option<Arc<dyn Listing>>) {
        self.kept.listing = listing;
        self.kept.unchecked = self.kept.counts.len();
    }

    /// Checks up to `budget` more counts against the listing. Returns true once all have been checked.
    pub fn drop_unlisted(&mut self, budget: usize) -> bool {
        let end = self.kept.unchecked.min(self.kept.counts.len());
        self.kept.unchecked = end.saturating_sub(budget);
        for at in (self.kept.unchecked..end).rev() {
            let (info_hash, _) = self.kept.counts[at];
            if !self.is_listed(&info_hash) {
                self.take_kept(self.hash(&info_hash), &info_hash);
            }
        }
        self.kept.unchecked == 0
    }

    pub(super) fn is_listed(&self, info_hash: &InfoHash) -> bool {
        self.kept.listing.as_ref().is_some_and(|listing| listing.keeps_count(info_hash))
    }

    #[inline]
    pub(super) fn kept_count(&self, hash: u64, info_hash: &InfoHash) -> Option<u32> {
        self.find_kept(hash, info_hash).map(|at| self.kept.counts[at].1)
    }

    /// Raises the count of a torrent that has no swarm to at least `completed`.
    pub(super) fn keep(&mut self, hash: u64, info_hash: InfoHash, completed: u32) {
        let completed = completed.max(self.take_kept(hash, &info_hash));
        let partition = self.partition(hash);
        let KeptCounts { counts, indexes, .. } = &mut self.kept;
        counts.push((info_hash, completed));
        indexes.resize_with(self.indexes.len(), Index::default);
        indexes[partition].insert(hash, counts.len() - 1, |at| self.hash.info_hash(&counts[at].0));
        self.note_completed(hash, info_hash, 0, completed);
    }

    /// Removes and returns a torrent's count, which is 0 if none is kept.
    pub(super) fn take_kept(&mut self, hash: u64, info_hash: &InfoHash) -> u32 {
        let Some(at) = self.find_kept(hash, info_hash) else { return 0 };
        let partitions = self.partitions();
        let KeptCounts { counts, indexes, .. } = &mut self.kept;
        let hash_of = |at: usize| self.hash.info_hash(&counts[at].0);
        indexes[partitions.partition(hash).index()].remove(hash, at, hash_of);
        let last = counts.len() - 1;
        if at != last {
            indexes[partitions.partition(hash_of(last)).index()].relocate(hash_of(last), last, at);
        }
        let (_, completed) = counts.swap_remove(at);
        self.note_completed(hash, *info_hash, completed, 0);
        completed
    }

    #[inline]
    fn find_kept(&self, hash: u64, info_hash: &InfoHash) -> Option<usize> {
        self.kept.indexes.get(self.partition(hash))?.find(hash, |at| self.kept.counts[at].0 == *info_hash)
    }
}
