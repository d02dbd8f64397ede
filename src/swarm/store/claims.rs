//! The `completed` events of peers that this copy has never seen downloading.
//!
//! Most of them come from clients that only seed: rqbit 9.1.0 says `completed` with every UDP announce, and WebTorrent
//! sends it together with `started` whenever it begins to seed. In a cluster, however, the start of a real download may
//! have reached only another node. Such a *claim* therefore waits, and counts only if an earlier record of the peer
//! arrives that shows it downloading.

use foldhash::HashMap;
use tidings_protocol::{Announce, InfoHash};

use super::{AppliedAnnounce, Store};
use crate::record::{AddressFamily, Record, Second};
use crate::stamp::{HlcTime, Role};

/// Seconds for which a claim waits. A node notices well within that time that another has become unreachable.
const LIFETIME: u16 = 15;
/// Seconds for which claims go on waiting after the unreachable nodes have returned, with the records that they had queued.
const CATCH_UP: u16 = 120;
/// A quick download may seem to end before it starts, by the clocks of two nodes.
const CLOCK_TOLERANCE_MILLIS: u64 = 1_000;
/// Further claims are ignored.
const MAX_CLAIMS: usize = 16_384;

/// The waiting claims of a store.
#[derive(Debug, Default)]
pub(super) struct Claims<F: AddressFamily> {
    waiting: HashMap<(InfoHash, F::Key), Claim>,
    /// The claims whose peers have been seen downloading since, with their clients.
    confirmed: Vec<(InfoHash, F::Key, u32)>,
    /// When claims were last checked for their age.
    expired_at: Second,
}

#[derive(Debug)]
struct Claim {
    made: Second,
    /// The time of its announce.
    time: HlcTime,
    client: u32,
    /// When a node that may have the start of the download was last unreachable.
    cut_off: Option<Second>,
}

/// A claim that has turned out to be a download.
#[derive(Clone, Copy, Debug)]
pub struct ConfirmedClaim<F: AddressFamily> {
    pub info_hash: InfoHash,
    /// It has gained the flag for a counted completion, and must be replicated.
    pub record: Record<F>,
    /// The hash of the client, if the store leaves it to the [`super::Listing`] to count the download.
    pub listed_client: Option<u32>,
}

impl<F: AddressFamily> Claims<F> {
    /// Confirms the claim of a peer, if it has one and `record` shows it downloading before.
    #[inline]
    pub(super) fn confirm(&mut self, info_hash: InfoHash, record: &Record<F>) {
        let peer = (info_hash, record.key);
        let start = record.stamp.time().minus(CLOCK_TOLERANCE_MILLIS);
        if record.stamp.is_downloading()
            && let Some(&Claim { client, .. }) = self.waiting.get(&peer).filter(|it| start < it.time)
        {
            self.waiting.remove(&peer);
            self.confirmed.push((info_hash, record.key, client));
        }
    }
}

impl<F: AddressFamily> Store<F> {
    /// Notes that an announce with the event `completed` had this `outcome`. If its peer was unknown, the download may
    /// count at a later call of [`Store::settle_claims`].
    pub fn claim_completion(&mut self, announce: &Announce, outcome: &AppliedAnnounce<F>, now: Second) {
        let Some(record) = outcome.change else { return };
        if !outcome.was_known && outcome.role == Role::Seeder && self.claims.waiting.len() < MAX_CLAIMS {
            let claim = Claim { made: now, time: record.stamp.time(), client: announce.client, cut_off: None };
            self.claims.waiting.insert((announce.info_hash, record.key), claim);
        }
    }

    /// Whether [`Store::settle_claims`] may have anything to count.
    pub fn has_claims(&self) -> bool {
        !self.claims.waiting.is_empty() || !self.claims.confirmed.is_empty()
    }

    /// Counts the confirmed claims, and forgets those that have waited in vain. While the node `may_lack_starts`, they wait
    /// for as long as a record of the start can live.
    pub fn settle_claims(&mut self, may_lack_starts: bool, now: Second) -> Vec<ConfirmedClaim<F>> {
        let Claims { waiting, confirmed, expired_at } = &mut self.claims;
        if std::mem::replace(expired_at, now) != now {
            waiting.retain(|_, claim| {
                claim.cut_off = if may_lack_starts { Some(now) } else { claim.cut_off };
                let is_awaited = claim.cut_off.is_some_and(|at| at.age(now) <= CATCH_UP);
                claim.made.age(now) <= if is_awaited { self.ttl } else { LIFETIME }
            });
        }
        let mut counted = Vec::new();
        for (info_hash, key, client) in std::mem::take(confirmed) {
            counted.extend(self.count_completion(info_hash, key, client));
        }
        counted
    }

    /// Counts the download of a peer. Returns `None` if the peer is gone or has been counted.
    fn count_completion(&mut self, info_hash: InfoHash, key: F::Key, client: u32) -> Option<ConfirmedClaim<F>> {
        let hash = self.hash.info_hash(&info_hash);
        let at = self.find(hash, &info_hash)?;
        let stored = self.swarms[at].peers.get(key, &self.hash)?;
        if stored.stamp.counted() || self.has_user_completed(Some(at), key) {
            return None;
        }
        let record = Record { stamp: stored.stamp.with_counted(true), ..stored };
        self.put(hash, info_hash, Some(at), Some(stored), record);
        let listed_client = self.is_listed(&info_hash).then_some(client);
        if listed_client.is_none() {
            self.update_completed(hash, at, |completed| completed.saturating_add(1));
        }
        // Each node decides for itself which peers it hides.
        let record = Record { stamp: record.stamp.with_hidden(false), ..record };
        Some(ConfirmedClaim { info_hash, record, listed_client })
    }
}
