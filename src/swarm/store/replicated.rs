//! Merging of replicated and restored records, and of completed counts.
//!
//! Each node counts the completions reported to it. Bare counts cannot be merged: 5 and 6 could mean anything from 6 to
//! 11 completions. But each completion belongs to one peer, whose record then carries [`super::Stamp::counted`]. Counts
//! therefore propagate in two ways:
//!
//! - A **delta** changes one peer. The receiver increments its count if the delta has the flag and its own record
//!   does not, whichever is newer. A record never loses the flag, so a duplicate, by any path, has no effect.
//! - A **copy** of a swarm (a snapshot or chunk) carries the records and their count. Merging sets the flags without
//!   incrementing, then takes the greater count. If each side had completions that the other lacked, the result is too
//!   low, permanently if their deltas are lost. But nothing is counted twice, and all copies converge.
//!
//! A copy's count must not be newer than its records, or the deltas of the missing records would be counted again. One
//! overcount is unavoidable: a node that lost a flagged record, to a limit or to earlier expiry, counts the peer again
//! when it next receives it. A listed torrent would keep such errors for good, so its [`super::Listing`] counts it instead.

use tidings_protocol::InfoHash;

use super::Store;
use crate::record::{AddressFamily, Record, Second};

/// How a record has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Copy,
    Delta,
}

/// The outcome of merging a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merged {
    /// False if the quota prevented storing the record.
    pub kept: bool,
    /// The record was new or newer than the stored one, or has added the flag for a counted completion.
    pub changed: bool,
}

impl<F: AddressFamily> Store<F> {
    /// Merges a record from a snapshot or another node's copy. Merge the completed count separately, with
    /// [`Store::merge_completed`].
    pub fn merge(&mut self, info_hash: InfoHash, record: Record<F>, now: Second) -> Merged {
        self.merge_record(info_hash, record, now, Origin::Copy)
    }

    /// Merges a delta from another node, and counts its completion unless already counted.
    pub fn merge_delta(&mut self, info_hash: InfoHash, record: Record<F>, now: Second) -> Merged {
        self.merge_record(info_hash, record, now, Origin::Delta)
    }

    /// Returns whether merging a record would change the store.
    pub fn lacks(&self, info_hash: &InfoHash, record: &Record<F>, now: Second) -> bool {
        let at = self.find(self.hash.info_hash(info_hash), info_hash);
        let known = at.and_then(|at| self.swarms[at].peers.get(record.key, &self.hash));
        known.is_none_or(|known| known.expired(now, self.ttl) || known.merge(*record, now).stamp != known.stamp)
    }

    /// Raises a swarm's completed count to at least `completed`. Ignores an unknown swarm, unless it is listed.
    pub fn merge_completed(&mut self, info_hash: &InfoHash, completed: u32) {
        if completed == 0 {
            return;
        }
        let hash = self.hash.info_hash(info_hash);
        let at = self.find(hash, info_hash);
        if self.is_listed(info_hash) {
            self.hand_over_count(*info_hash, at, completed);
        } else if let Some(at) = at {
            self.update_completed(hash, at, |held| held.max(completed));
        }
    }

    fn merge_record(&mut self, info_hash: InfoHash, record: Record<F>, now: Second, origin: Origin) -> Merged {
        if record.expired(now, self.ttl) {
            return Merged { kept: true, changed: false };
        }
        let hash = self.hash.info_hash(&info_hash);
        let at = self.find(hash, &info_hash);
        let known = at.and_then(|at| self.swarms[at].peers.get(record.key, &self.hash));
        if known.is_none() && self.check_capacity(at).is_some() {
            return Merged { kept: false, changed: false };
        }
        // The result must not depend on whether an expired record has been swept yet.
        let live = known.filter(|known| !known.expired(now, self.ttl));
        let winner = match live {
            Some(live) => live.merge(record, now),
            None => record,
        };
        let changed = live.is_none_or(|live| winner.stamp != live.stamp);
        let was_counted = live.is_some_and(|live| live.stamp.counted());
        // Copies of a record differ in age by up to a quarter TTL, so an old one may have been counted and expired here.
        let is_recent = record.seen.age(now) <= self.ttl / 2;
        let completes = origin == Origin::Delta && record.stamp.counted() && !was_counted && is_recent;
        let at = self.put(hash, info_hash, at, known, winner);
        // Most deltas are fresh, and checking that first saves a cache miss.
        if winner.seen != now && winner.seen.age(now) > self.oldest[at].age(now) {
            self.oldest[at] = winner.seen;
        }
        if completes && !self.is_listed(&info_hash) {
            self.update_completed(hash, at, |completed| completed.saturating_add(1));
        }
        Merged { kept: true, changed }
    }
}
