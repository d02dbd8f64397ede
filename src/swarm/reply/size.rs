//! Sizes a reply by what the client needs.
//!
//! Peer lists are most of a tracker's traffic, and libtorrent asks for 200 peers even as an idle seeder. A private
//! tracker gives a client all that it asks for.

use super::{Class, Requester, Selection, Stage, Viewpoint};
use crate::peers::Peers;
use crate::quota_key::host;
use crate::record::{AddressFamily, Record};
use crate::stamp::Role;

/// Enough to find a peer 199 times in 200, even if nine tenths cannot be reached.
const TO_FIND_A_PEER: usize = 50;
/// A seeder behind NAT serves only the leechers that it is told of. In each interval, every leecher is named to about
/// this many seeders, or to all if there are fewer.
const SEEDERS_PER_LEECHER: usize = 100;
/// The leechers that an uploader gets, however many seeders there seem to be.
const MIN_LEECHERS: usize = 40;
/// The uploaders that an uploader gets when it starts. It may be a download from a magnet link (trap 25).
const FELLOWS_AT_START: usize = 10;
/// The same afterwards, since rqbit announces a magnet link without an event.
const FELLOWS_LATER: usize = 4;
/// The records from which the number of real seeders is estimated.
const SEEDER_SAMPLES: usize = 16;
/// The peers of the other family for a client that probably cannot use them, until it has found peers that work.
const OTHER_FAMILY_SEARCHING: usize = 10;
/// The same afterwards.
const OTHER_FAMILY_CONNECTED: usize = 3;

/// The places of a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Places {
    pub total: usize,
    /// Those on which [`Class::Fellow`] has the first claim.
    fellows: usize,
}

impl Places {
    #[inline]
    pub(super) fn of<F: AddressFamily>(view: &Viewpoint<'_, F>, peers: &Peers<F>) -> Self {
        let Requester { role, stage, want, .. } = *view.requester;
        if role == Role::Leecher {
            let is_sized = stage == Stage::Connected && !F::LAYOUT.has_user();
            let total = if is_sized { want.min(TO_FIND_A_PEER) } else { want };
            // Leechers alone have little to offer, and seeders alone would leave nobody to trade with.
            return Self { total, fellows: total / 2 };
        }
        if F::LAYOUT.has_user() {
            return Self { total: want, fellows: 0 };
        }

        let mut leechers = peers.with_roles(Role::Leecher, Role::Leecher).len();
        if leechers.min(want) > MIN_LEECHERS {
            let seeders = real_seeders(peers.with_roles(Role::Seeder, Role::Seeder), view);
            leechers = (leechers * SEEDERS_PER_LEECHER / seeders.max(SEEDERS_PER_LEECHER)).max(MIN_LEECHERS);
        }
        let (fellows, at_least) = match stage {
            Stage::Starting => (FELLOWS_AT_START, TO_FIND_A_PEER),
            Stage::Searching | Stage::Connected => (FELLOWS_LATER, FELLOWS_AT_START),
        };
        let total = (leechers + fellows).max(at_least).min(want);
        Self { total, fellows: fellows.min(total.div_ceil(5)) }
    }

    pub(super) fn reserved_for(self, class: Class) -> usize {
        match class {
            Class::Sought => self.total - self.fellows,
            Class::Fellow => self.fellows,
        }
    }
}

/// Estimates how many `seeders` share the client's work: those that are live and usable, and not part of a crowd from
/// one prefix, which is what invented ones look like.
fn real_seeders<F: AddressFamily>(seeders: &[Record<F>], view: &Viewpoint<'_, F>) -> usize {
    if seeders.len() <= SEEDERS_PER_LEECHER {
        return seeders.len();
    }
    let prefixes: [Option<u64>; SEEDER_SAMPLES] = std::array::from_fn(|sample| {
        let record = &seeders[sample * seeders.len() / SEEDER_SAMPLES];
        let key = view.address(record).ok().filter(|_| !view.is_overdue(record))?;
        Some(host::<F>(&key, view.local).prefix)
    });
    let is_alone = |prefix: &&u64| prefixes.iter().flatten().filter(|other| other == prefix).count() == 1;
    prefixes.iter().flatten().filter(is_alone).count() * seeders.len() / SEEDER_SAMPLES
}

impl Requester {
    /// Returns how many of the client's places are for the other address family, given what its `own` one offers.
    pub(crate) fn places_for_other_family(&self, own: Selection) -> usize {
        // Some overdue peers stay, in case the client has only one family after all.
        let own_places = own.live.max(own.peers / 5);
        match (self.role, self.stage) {
            _ if self.is_likely_dual_stack() => (self.want / 2).max(self.want - own_places),
            _ if self.client.is_some() => 0,
            (_, Stage::Starting) | (Role::Leecher, Stage::Searching) => OTHER_FAMILY_SEARCHING.min(self.want / 5),
            _ => OTHER_FAMILY_CONNECTED.min(self.want / 5),
        }
    }
}
