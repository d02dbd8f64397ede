//! The offers that a socket may answer.

use std::collections::HashMap;
use std::time::Duration;

use tidings_cluster::NodeId;
use tidings_common::clock::Uptime;
use tidings_telemetry::trace::TraceContext;
use tidings_tracker::access::{Charge, Full, Pool};

use crate::owner::{HostHash, PeerKey, SocketId};
use crate::protocol::Id;

/// The longest that a client waits for an answer: Trystero 0.25 does for this long, and WebTorrent 3.0 for 50 s.
const TTL: Duration = Duration::from_mins(2);
/// Older offers are kept only while they do not crowd out new ones. Trystero may take 17 s to answer.
const MIN_TTL: Duration = Duration::from_secs(20);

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
    /// When the latest was delivered.
    delivered: Uptime,
    host: HostHash,
    _charge: Charge,
}

impl Unanswered {
    fn is_open(&self, now: Uptime) -> bool {
        now <= self.delivered + TTL
    }
}

/// The unanswered offers of one socket. All times are uptimes.
pub(super) struct PendingOffers {
    by_pair: HashMap<Pair, Unanswered>,
    /// The pairs of all sockets, charged to the offerers.
    pool: Pool,
}

impl PendingOffers {
    pub(super) fn new(pool: Pool) -> Self {
        Self { by_pair: HashMap::new(), pool }
    }

    /// Permits one more answer to an offer from `host`.
    pub(super) fn add(&mut self, pair: Pair, origin: Origin, host: HostHash, now: Uptime) -> Result<(), Full> {
        let charge = self.pool.charge(host, 1)?;
        let earlier = self.by_pair.get(&pair).filter(|known| known.is_open(now)).map_or(0, |known| known.count);
        let count = earlier.saturating_add(1);
        self.by_pair.insert(pair, Unanswered { origin, count, delivered: now, host, _charge: charge });
        Ok(())
    }

    /// Uses up the permission for one answer, if there is one.
    pub(super) fn take(&mut self, pair: &Pair, now: Uptime) -> Option<Origin> {
        let known = self.by_pair.get_mut(pair).filter(|known| known.is_open(now))?;
        known.count -= 1;
        if known.count > 0 { Some(known.origin.clone()) } else { self.by_pair.remove(pair).map(|known| known.origin) }
    }

    pub(super) fn expire(&mut self, now: Uptime) {
        self.by_pair.retain(|_, known| {
            now < known.delivered + MIN_TTL || (known.is_open(now) && self.pool.has_plenty(known.host))
        });
        self.by_pair.shrink_to(2 * self.by_pair.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HONEST: HostHash = HostHash { prefix: 2, id: u64::MAX };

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
        let mut offers = PendingOffers::new(Pool::new(100));
        for number in [1, 1, 2] {
            offers.add(pair(number), origin(), HONEST, Uptime::ZERO).unwrap();
        }
        let taken = [1, 1, 1, 3].map(|number| offers.take(&pair(number), Uptime::ZERO + TTL).is_some());
        assert_eq!(taken, [true, true, false, false]);
        assert!(offers.take(&pair(2), Uptime::ZERO + TTL + Duration::from_secs(1)).is_none());
    }

    #[test]
    fn prefix_gets_half_of_the_pool_until_its_offers_expire() {
        let mut offers = PendingOffers::new(Pool::new(100));
        let flood = |offers: &mut PendingOffers, now| {
            let hostile = |number| HostHash { prefix: 1, id: number as u64 };
            (0..100)
                .map(|number| offers.add(pair(number), origin(), hostile(number), now))
                .filter(Result::is_ok)
                .count()
        };
        assert_eq!(flood(&mut offers, Uptime::ZERO), 50);
        assert_eq!(offers.add(pair(100), origin(), HONEST, Uptime::ZERO), Ok(()));
        offers.expire(Uptime::ZERO + 2 * TTL);
        assert_eq!(flood(&mut offers, Uptime::ZERO + 2 * TTL), 50);
    }

    #[test]
    fn old_offers_give_way_only_to_those_of_their_own_host() {
        let mut offers = PendingOffers::new(Pool::new(800));
        let busy = HostHash { prefix: 1, id: 1 };
        let mut numbers = 1..;
        let mut fill = |offers: &mut PendingOffers, now| {
            numbers.by_ref().take_while(|number| offers.add(pair(*number), origin(), busy, now).is_ok()).count()
        };
        offers.add(pair(0), origin(), HONEST, Uptime::ZERO).unwrap();
        for round in 0..6 {
            offers.expire(Uptime::ZERO + round * MIN_TTL);
            let accepted = fill(&mut offers, Uptime::ZERO + round * MIN_TTL);
            assert!(accepted >= 100, "{accepted} in round {round}");
        }
        assert!(offers.take(&pair(0), Uptime::ZERO + TTL).is_some());
    }

    #[test]
    fn old_offer_survives_the_floods_of_two_prefixes() {
        let mut offers = PendingOffers::new(Pool::new(800));
        offers.add(pair(0), origin(), HONEST, Uptime::ZERO).unwrap();
        for number in 1..2000 {
            let hostile = HostHash { prefix: 10 + number as u64 / 1000, id: number as u64 };
            let _ = offers.add(pair(number), origin(), hostile, Uptime::ZERO + TTL / 2);
        }
        offers.expire(Uptime::ZERO + TTL / 2);
        assert!(offers.take(&pair(0), Uptime::ZERO + TTL).is_some());
    }
}
