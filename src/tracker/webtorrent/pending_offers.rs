//! The offers that a socket may answer.

use std::collections::HashMap;
use std::time::Duration;

use tidings_cluster::NodeId;
use tidings_protocol::webtorrent::Id;
use tidings_telemetry::trace::TraceContext;

use crate::partition::{PeerKey, SocketId};

/// libtorrent 2.1.1 no longer connects after a later answer.
const TTL: Duration = Duration::from_secs(15);
/// Maximum pairs of peers with unanswered offers.
const MAX_PAIRS: usize = 4096;
/// Shortest time between two searches for expired offers in a full table.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// A peer of this socket, and another that has made it an offer.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pair {
    pub(super) own: PeerKey,
    pub(super) offerer: Id,
}

/// Where the answer to an offer goes.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) node: NodeId,
    pub(super) socket: SocketId,
    /// The span of the offer's delivery.
    pub(super) trace: Option<TraceContext>,
}

struct Unanswered {
    origin: Origin,
    count: u16,
    expires: Duration,
}

/// The unanswered offers of one socket. All times are uptimes.
#[derive(Default)]
pub(super) struct PendingOffers {
    by_pair: HashMap<Pair, Unanswered>,
    expired_at: Duration,
}

impl PendingOffers {
    /// Permits one more answer. Returns whether there was room for it.
    pub(super) fn add(&mut self, pair: Pair, origin: Origin, now: Duration) -> bool {
        if self.by_pair.len() >= MAX_PAIRS && now >= self.expired_at + EXPIRY_INTERVAL {
            self.expire(now);
        }
        let expires = now + TTL;
        if let Some(known) = self.by_pair.get_mut(&pair) {
            let earlier = if known.expires > now { known.count } else { 0 };
            *known = Unanswered { origin, count: earlier.saturating_add(1), expires };
        } else if self.by_pair.len() < MAX_PAIRS {
            self.by_pair.insert(pair, Unanswered { origin, count: 1, expires });
        } else {
            return false;
        }
        true
    }

    /// Uses up the permission for one answer, if there is one.
    pub(super) fn take(&mut self, pair: &Pair, now: Duration) -> Option<Origin> {
        let known = self.by_pair.get_mut(pair).filter(|known| known.expires > now)?;
        known.count -= 1;
        if known.count > 0 { Some(known.origin.clone()) } else { self.by_pair.remove(pair).map(|known| known.origin) }
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.expired_at = now;
        self.by_pair.retain(|_, known| known.expires > now);
        self.by_pair.shrink_to(2 * self.by_pair.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(number: usize) -> Pair {
        let mut offerer = Id([0; 20]);
        offerer.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
        Pair { own: PeerKey { info_hash: Id([1; 20]), peer_id: Id([2; 20]) }, offerer }
    }

    fn origin() -> Origin {
        Origin { node: "a".into(), socket: SocketId(1), trace: None }
    }

    #[test]
    fn each_offer_permits_one_timely_answer() {
        let mut offers = PendingOffers::default();
        for number in [1, 1, 2] {
            offers.add(pair(number), origin(), Duration::ZERO);
        }
        let taken = [1, 1, 1, 3].map(|number| offers.take(&pair(number), TTL / 2).is_some());
        assert_eq!(taken, [true, true, false, false]);
        assert!(offers.take(&pair(2), TTL).is_none());
    }

    #[test]
    fn full_table_keeps_earlier_offers_until_they_expire() {
        let mut offers = PendingOffers::default();
        assert!((0..MAX_PAIRS).all(|number| offers.add(pair(number), origin(), Duration::ZERO)));
        assert!(!offers.add(pair(MAX_PAIRS), origin(), TTL / 2));
        assert!(offers.add(pair(MAX_PAIRS), origin(), TTL));
    }
}
