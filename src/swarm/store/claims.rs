//! The `completed` events of peers that this copy has never seen downloading.
//!
//! Most of them come from clients that only seed: rqbit 9.1.0 says `completed` with every UDP announce, and WebTorrent
//! sends it together with `started` whenever it begins to seed. In a cluster, however, the start of a real download may
//! have reached only another node. Such a *claim* therefore waits for a few seconds, and counts only if
//!
//! * an earlier record of the peer arrives that shows it downloading, or
//! * the node is, or turns out to be, out of contact with a node that may have such a record.

use foldhash::HashMap;
use tidings_protocol::InfoHash;

use super::{AppliedAnnounce, Store};
use crate::record::{AddressFamily, Record, Second};
use crate::stamp::{HlcTime, Role};

/// Seconds for which a claim waits. A node notices well within that time that another has become unreachable.
const LIFETIME: u16 = 15;
/// Further claims are ignored.
const MAX_CLAIMS: usize = 16_384;

/// The waiting claims of a store.
#[derive(Debug, Default)]
pub(super) struct Claims<F: AddressFamily> {
    waiting: HashMap<(InfoHash, F::Key), Claim>,
    /// The claims whose peers have been seen downloading since.
    confirmed: Vec<(InfoHash, F::Key)>,
    /// When claims were last checked for their age.
    expired_at: Second,
}

#[derive(Debug)]
struct Claim {
    made: Second,
    /// The time of its announce.
    time: HlcTime,
}

impl<F: AddressFamily> Claims<F> {
    /// Confirms the claim of a peer, if it has one and `record` shows it downloading before.
    #[inline]
    pub(super) fn confirm(&mut self, info_hash: InfoHash, record: &Record<F>) {
        let peer = (info_hash, record.key);
        if record.stamp.is_downloading() && self.waiting.get(&peer).is_some_and(|it| record.stamp.time() < it.time) {
            self.waiting.remove(&peer);
            self.confirmed.push(peer);
        }
    }
}

impl<F: AddressFamily> Store<F> {
    /// Notes that an announce with the event `completed` had this `outcome`. If its peer was unknown, the download may
    /// count at a later call of [`Store::settle_claims`].
    pub fn claim_completion(&mut self, info_hash: InfoHash, outcome: &AppliedAnnounce<F>, now: Second) {
        let Some(record) = outcome.change else { return };
        if !outcome.was_known && outcome.role == Role::Seeder && self.claims.waiting.len() < MAX_CLAIMS {
            self.claims.waiting.insert((info_hash, record.key), Claim { made: now, time: record.stamp.time() });
        }
    }

    /// Whether [`Store::settle_claims`] may have anything to count.
    pub fn has_claims(&self) -> bool {
        !self.claims.waiting.is_empty() || !self.claims.confirmed.is_empty()
    }

    /// Counts the confirmed claims, or all if `may_lack_starts`, and forgets those that have waited in vain.
    ///
    /// Returns the records that have gained the flag for a counted completion, which must be replicated.
    pub fn settle_claims(&mut self, may_lack_starts: bool, now: Second) -> Vec<(InfoHash, Record<F>)> {
        let Claims { waiting, confirmed, expired_at } = &mut self.claims;
        if std::mem::replace(expired_at, now) != now {
            waiting.retain(|_, claim| claim.made.age(now) <= LIFETIME);
        }
        let mut believed = std::mem::take(confirmed);
        if may_lack_starts {
            believed.extend(waiting.drain().map(|(peer, _)| peer));
            // The order must be the same in every run of a simulation.
            believed.sort_by(|(a, a_key), (b, b_key)| (a.0, a_key.as_ref()).cmp(&(b.0, b_key.as_ref())));
        }
        let mut flagged = Vec::new();
        for (info_hash, key) in believed {
            if let Some(record) = self.count_completion(info_hash, key) {
                flagged.push((info_hash, record));
            }
        }
        flagged
    }

    /// Counts the download of a peer, and returns its record. Returns `None` if it is gone or has been counted.
    fn count_completion(&mut self, info_hash: InfoHash, key: F::Key) -> Option<Record<F>> {
        let hash = self.hash.info_hash(&info_hash);
        let at = self.find(hash, &info_hash)?;
        let stored = self.swarms[at].peers.get(key, &self.hash)?;
        if stored.stamp.counted() || self.has_user_completed(Some(at), key) {
            return None;
        }
        let record = Record { stamp: stored.stamp.with_counted(true), ..stored };
        self.put(hash, info_hash, Some(at), Some(stored), record);
        self.update_completed(hash, at, |completed| completed.saturating_add(1));
        // Each node decides for itself which peers it hides.
        Some(Record { stamp: record.stamp.with_hidden(false), ..record })
    }
}
