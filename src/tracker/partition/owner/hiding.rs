//! Hides the peers of blocked networks and banned users in an owner's stores.

use std::sync::Arc;

use tidings_swarm::PeerFilter;

use super::partitions::Partitions;
use crate::access::{BanList, Bans};
use crate::partition::map_stores;

/// Records checked per store and tick after a change: 800,000 per second.
const RECORDS_PER_TICK: usize = 16_384;

/// The list that the stores use as their filter.
#[derive(Default)]
pub(super) struct Hiding(Arc<BanList>);

impl Hiding {
    /// Gives the stores the current list. Call it before each message, so that no peer is hidden by a lifted ban.
    #[inline]
    pub(super) fn follow(&mut self, bans: &Bans, partitions: &mut Partitions) {
        let list = bans.list();
        if Arc::ptr_eq(&list, &self.0) {
            return;
        }
        self.0 = Arc::clone(&list);
        let filter = (!list.is_empty()).then(|| self.0.clone() as Arc<dyn PeerFilter>);
        map_stores!(partitions, |store| store.set_filter(filter.clone()));
    }
}

/// Applies the lists to some more of the peers and counts from before they changed. Returns whether all are done.
pub(super) fn advance(partitions: &mut Partitions) -> bool {
    let done =
        map_stores!(partitions, |store| store.refilter(RECORDS_PER_TICK) && store.hand_over_counts(RECORDS_PER_TICK));
    !done.contains(&false)
}
