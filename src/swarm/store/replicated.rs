//! Records that were made elsewhere or earlier, and how the completed counts of several nodes become one.
//!
//! Every node counts the completions that clients report to it. Counts alone cannot be merged: with 5 here and 6 there,
//! either one completion is missing here or eleven have happened. But each completion belongs to one peer, whose record
//! carries the flag [`super::Stamp::counted`] from then on. So a count can travel in two ways:
//!
//! - A **delta** is a change to one peer. The node that receives it raises its count by one if the record is counted
//!   and its own record of that peer was not: exactly what the other node did when the client reported it. If the delta
//!   is repeated, or the same completion has arrived by another path, the flag is already set and the count stays.
//! - A **copy** of a swarm (a snapshot, a chunk) brings all counted records and the count that belongs to them. Merging
//!   it sets the flags without raising the count, and then takes the greater of the two counts. If each side had
//!   completions that the other lacked, the result is too low, for good if their deltas are lost; but no completion is
//!   counted twice, and all copies become equal.
//!
//! A copy must not carry a count that is newer than its records, or the deltas of the missing records would be counted
//! again. A node that lost a counted record which others still have, by a cap or because its own copy was the older
//! one, counts that peer again when it receives it; nothing in the store could prevent that.

use super::super::record::{AddressFamily, Record, Second};
use super::Store;
use tidings_protocol::InfoHash;

/// The outcome of merging a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merged {
    /// False if a cap prevented storing it.
    pub kept: bool,
    /// The store now holds this record and held another one or none before.
    pub changed: bool,
}

impl<F: AddressFamily> Store<F> {
    /// Merges a record of a snapshot or of another node's copy: the store keeps the winner. The completed count is
    /// merged by [`Store::merge_completed`].
    pub fn merge(&mut self, info_hash: InfoHash, record: Record<F>, now: Second) -> Merged {
        self.merge_record(info_hash, record, now, false)
    }

    /// Merges a record that has just changed on another node, and counts its completion if that is news.
    pub fn merge_delta(&mut self, info_hash: InfoHash, record: Record<F>, now: Second) -> Merged {
        self.merge_record(info_hash, record, now, true)
    }

    /// Raises the completed count of a swarm, if it is held, to that of another copy.
    pub fn merge_completed(&mut self, info_hash: &InfoHash, completed: u32) {
        if let Some(at) = self.find(self.hash.info_hash(info_hash), info_hash) {
            let held = &mut self.swarms[at].completed;
            *held = completed.max(*held);
        }
    }

    fn merge_record(&mut self, info_hash: InfoHash, record: Record<F>, now: Second, delta: bool) -> Merged {
        if record.expired(now, self.ttl) {
            return Merged { kept: true, changed: false };
        }
        let hash = self.hash.info_hash(&info_hash);
        let at = self.find(hash, &info_hash);
        let known = at.and_then(|at| self.swarms[at].peers.get(record.key, &self.hash));
        if known.is_none() && !self.admits(at) {
            return Merged { kept: false, changed: false };
        }
        // Whether the sweep has already removed an expired record must make no difference.
        let living = known.filter(|known| !known.expired(now, self.ttl));
        let changed = living.is_none_or(|living| record.stamp > living.stamp);
        let completes = delta && changed && record.stamp.counted() && !living.is_some_and(|it| it.stamp.counted());
        let winner = living.map_or(record, |living| living.merge(record, now));
        let at = self.put(hash, info_hash, at, known, winner);
        self.swarms[at].completed = self.swarms[at].completed.saturating_add(completes.into());
        Merged { kept: true, changed }
    }
}
