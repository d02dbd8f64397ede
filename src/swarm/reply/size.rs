//! Sizes a reply by what the client needs.
//!
//! An announce does not tell how few peers a download needs, so a client gets all that it asks for. The exception is
//! one that returns to a public swarm with nothing left to download. Most announces are of that kind, and libtorrent
//! asks for 200 peers even as an idle seeder.

use super::{Class, Requester, Viewpoint};
use crate::peers::Peers;
use crate::quota_key::host;
use crate::record::{AddressFamily, Record};
use crate::stamp::Role;

/// A seeder behind NAT serves only the leechers that it is told of. In each interval, every leecher is named to about
/// this many seeders, or to all if there are fewer.
const SEEDERS_PER_LEECHER: usize = 100;
/// The leechers that an uploader gets, however many seeders there seem to be.
const MIN_LEECHERS: usize = 40;
/// The uploaders that an uploader gets. Bt, Snail and WebTorrent look like one until they have a magnet link's metadata.
const FELLOWS: usize = 4;
/// The size of a short list: an uploader's if leechers are few, and that of a family that the client probably lacks.
const FEW_PEERS: usize = 10;
/// The records from which the number of real seeders is estimated.
const SEEDER_SAMPLES: usize = 16;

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
        let want = view.requester.want;
        if view.requester.may_download() {
            // Leechers alone have little to offer, and seeders alone would leave nobody to trade with.
            return Self { total: want, fellows: want / 2 };
        }
        if F::LAYOUT.has_user() {
            return Self { total: want, fellows: 0 };
        }

        let mut leechers = peers.with_roles(Role::Leecher, Role::Leecher).len();
        if leechers.min(want) > MIN_LEECHERS {
            let seeders = real_seeders(peers.with_roles(Role::Seeder, Role::Seeder), view);
            leechers = (leechers * SEEDERS_PER_LEECHER / seeders.max(SEEDERS_PER_LEECHER)).max(MIN_LEECHERS);
        }
        let total = (leechers + FELLOWS).max(FEW_PEERS).min(want);
        Self { total, fellows: FELLOWS.min(total.div_ceil(5)) }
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
    /// Returns the most peers of the other address family, which come in addition to those of the client's own.
    pub(crate) fn want_of_other_family(&self) -> usize {
        if self.is_likely_dual_stack() {
            self.want
        } else if self.client.is_some() {
            0
        } else if self.may_download() {
            self.want.min(FEW_PEERS)
        } else {
            self.want.min(FELLOWS)
        }
    }
}
