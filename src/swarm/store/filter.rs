//! Hides the peers that a filter excludes.
//!
//! A hidden record is treated like a tombstone by selection and counts. Only this store knows that it is hidden, so copies
//! stay equal while their filters differ, and the peer is back as soon as the filter allows it.
//!
//! The filter is asked when a peer appears, however its record arrives, and about every peer after it has been replaced.
//! Renewals and selection never ask it.
//!
//! Deleting the records instead would let a node with an outdated list remove a readmitted peer from the whole cluster.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use tidings_protocol::{InfoHash, health_check};

use super::Store;
use crate::record::{AddressFamily, Record};
use crate::stamp::Role;

/// Larger swarms are checked in slices of about this many records.
const SLICE_RECORDS: usize = 2048;

/// Decides which peers a store hides.
pub trait PeerFilter: Debug + Send + Sync {
    /// `user` is `None` in public mode.
    fn hides(&self, ip: IpAddr, user: Option<u32>) -> bool;
}

/// A store's filter, and the progress in applying it to the peers that were there before.
#[derive(Debug, Default)]
pub(super) struct Filtering {
    filter: Option<Arc<dyn PeerFilter>>,
    /// The filter was replaced after the last pass began. A pass is never restarted, or frequent changes would keep it
    /// from reaching the end.
    is_pass_due: bool,
    /// A pass runs downwards, like a sweep.
    swarms_left: usize,
    /// Start of the current swarm's next slice. It is in [scan order](crate::scan_order), because announces move
    /// records to other positions.
    slice_start: u32,
}

impl Filtering {
    fn hides<F: AddressFamily>(&self, info_hash: &InfoHash, record: &Record<F>) -> bool {
        let Some(filter) = &self.filter else { return false };
        record.stamp.announced_role() != Role::Stopped
            && filter.hides(F::peer(record.key).ip(), F::client(&record.key).map(|client| client.user))
            // Health checks store a documentation address, which published blocklists contain.
            && !health_check::is_probe(info_hash)
    }

    /// Returns `record` as it is to be stored in place of `known`.
    #[inline]
    pub(super) fn apply<F: AddressFamily>(
        &self,
        info_hash: &InfoHash,
        known: Option<Record<F>>,
        record: Record<F>,
    ) -> Record<F> {
        // The filter has allowed a visible peer, or a pass has yet to reach it.
        if known.is_some_and(|known| known.role() != Role::Stopped) {
            return record;
        }
        Record { stamp: record.stamp.with_hidden(self.hides(info_hash, &record)), ..record }
    }
}

impl<F: AddressFamily> Store<F> {
    /// Replaces the filter. It applies to new peers at once, and to the others through [`Store::refilter`].
    pub fn set_filter(&mut self, filter: Option<Arc<dyn PeerFilter>>) {
        self.filtering.filter = filter;
        self.filtering.is_pass_due = true;
    }

    /// Applies the filter to about `budget` more records. Returns true once it has been applied to all.
    pub fn refilter(&mut self, budget: usize) -> bool {
        let mut checked = 0;
        while checked < budget {
            if self.filtering.swarms_left > self.swarms.len() {
                self.filtering.swarms_left = self.swarms.len();
                self.filtering.slice_start = 0;
            }
            match self.filtering.swarms_left.checked_sub(1) {
                Some(at) => checked += self.refilter_slice(at).max(1),
                None if self.filtering.is_pass_due => {
                    self.filtering.is_pass_due = false;
                    self.filtering.swarms_left = self.swarms.len();
                }
                None => return true,
            }
        }
        false
    }

    /// Applies the filter to the next slice of the swarm at `at`. Returns the number of records checked.
    fn refilter_slice(&mut self, at: usize) -> usize {
        let info_hash = self.swarms[at].info_hash;
        let peers = &self.swarms[at].peers;
        let slices = peers.records().len().div_ceil(SLICE_RECORDS).max(1) as u32;
        let start = self.filtering.slice_start;
        let end = start.saturating_add(u32::MAX / slices);
        let records = match slices {
            1 => peers.records(),
            _ => &peers.records_between(&self.hash, &(start..=end)),
        };
        let checked = records.len();
        let is_outdated = |record: &&Record<F>| record.stamp.is_hidden() != self.filtering.hides(&info_hash, record);
        let outdated: Vec<_> = records.iter().filter(is_outdated).copied().collect();
        for old in outdated {
            let record = Record { stamp: old.stamp.with_hidden(!old.stamp.is_hidden()), ..old };
            self.put(self.hash.info_hash(&info_hash), info_hash, Some(at), Some(old), record);
        }
        self.filtering.slice_start = end.wrapping_add(1);
        if end == u32::MAX {
            self.filtering.swarms_left = at;
        }
        checked
    }
}
