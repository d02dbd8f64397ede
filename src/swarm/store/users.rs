//! The peers of one user in a swarm.

use tidings_protocol::InfoHash;

use super::{AppliedAnnounce, Store};
use crate::quota_key::QuotaKey;
use crate::record::{AddressFamily, Record, Second};
use crate::stamp::{HlcTime, Role, Stamp};

impl<F: AddressFamily> Store<F> {
    /// Returns the records of the user in `key`, in the swarm at `at`.
    fn records_of(&self, at: usize, key: F::Key) -> impl Iterator<Item = &Record<F>> {
        let local = self.quota.local_networks();
        let user = QuotaKey::narrowest::<F>(&key, local);
        self.swarms[at].peers.records().iter().filter(move |record| user.covers::<F>(&record.key, local))
    }

    /// Whether the swarm's count includes a completion by the user in `key`, as far as its records remember.
    pub(super) fn has_user_completed(&self, at: Option<usize>, key: F::Key) -> bool {
        F::LAYOUT.has_user() && at.is_some_and(|at| self.records_of(at, key).any(|record| record.stamp.counted()))
    }

    /// Returns the other live records of the client in `key`, and those of its user at the same address and port.
    fn to_displace(&self, at: usize, key: F::Key, now: Second) -> impl Iterator<Item = &Record<F>> {
        self.records_of(at, key).filter(move |record| {
            let is_live = record.stamp.announced_role() != Role::Stopped && !record.expired(now, self.ttl);
            // Transmission 3 changes its peer ID, and a VPN changes the port.
            let is_same_peer = F::client(&record.key) == F::client(&key) || F::compact(&record.key) == F::compact(&key);
            is_live && is_same_peer && record.key != key
        })
    }

    /// Returns the greatest stamp of the records that an announce with `key` would displace.
    pub(super) fn latest_to_displace(&self, at: Option<usize>, key: F::Key, now: Second) -> Option<Stamp> {
        if !F::LAYOUT.has_user() {
            return None;
        }
        self.to_displace(at?, key, now).map(|record| record.stamp).max()
    }

    /// Stops the peers of the same user that an announce displaces, and returns their tombstones. They are its client at
    /// another address, and another client at its address and port.
    ///
    /// Call it right after [`Store::announce`], with the same arguments. It updates the counts in `outcome`.
    pub fn displace(
        &mut self,
        hash: u64,
        info_hash: InfoHash,
        outcome: &mut AppliedAnnounce<F>,
        now: Second,
        time: HlcTime,
    ) -> Vec<Record<F>> {
        let AppliedAnnounce { key, role, was_known, at, stamp, superseded_by, .. } = *outcome;
        let is_stop = role == Role::Stopped;
        // The late stop of a peer that was replaced must not remove its successor.
        let has_effect = if is_stop { !was_known && superseded_by.is_none() } else { stamp.is_some() };
        if !F::LAYOUT.has_user() || !has_effect {
            return Vec::new();
        }
        let Some(at) = at else { return Vec::new() };

        let mut displaced: Vec<Record<F>> = self.to_displace(at, key, now).copied().collect();
        // A delayed announce must not undo a later one.
        displaced.retain(|record| record.stamp.time() < time);

        for record in &mut displaced {
            let old = *record;
            record.stamp = Stamp::new(time, Role::Stopped, old.stamp.counted());
            record.seen = now;
            self.put(hash, info_hash, Some(at), Some(old), *record);
        }
        outcome.counts = self.counts_at(at);
        displaced
    }
}
