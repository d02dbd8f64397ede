//! Removal of expired records and empty swarms.

use super::Store;
use crate::record::{AddressFamily, Record, Second};

/// Maximum size of a swarm that a sweep may skip. Finding the oldest record of a larger one would delay announces.
const MAX_SKIPPABLE: usize = 1 << 16;

/// Progress of a sweep. Sweeps run downwards, so the last swarm, which a removal moves into the gap, has already been
/// visited.
#[derive(Debug, Default)]
pub(super) struct SweepCursor {
    swarms_left: usize,
    records_left: usize,
}

impl<F: AddressFamily> Store<F> {
    /// Advances the removal of expired records and empty swarms by about `budget` records. A swarm in which nothing can
    /// have expired is not read, and counts as one record. Returns true when the pass is complete.
    pub fn sweep(&mut self, mut budget: usize, now: Second) -> bool {
        if self.sweep.swarms_left == 0 {
            self.sweep = SweepCursor { swarms_left: self.swarms.len(), records_left: usize::MAX };
        }
        self.sweep.swarms_left = self.sweep.swarms_left.min(self.swarms.len());
        while budget > 0 && self.sweep.swarms_left > 0 {
            let at = self.sweep.swarms_left - 1;
            let mut examined = 0;
            if self.oldest[at].age(now) > self.ttl {
                examined = self.sweep.records_left.min(self.swarms[at].peers.records().len());
                self.sweep.records_left = self.expire(at, examined, budget, now);
                if self.sweep.records_left > 0 {
                    break;
                }
                self.reschedule(at, now);
            }
            budget = budget.saturating_sub(examined.max(1));
            self.sweep = SweepCursor { swarms_left: at, records_left: usize::MAX };
        }
        self.sweep.swarms_left == 0
    }

    /// Notes when a swept swarm is next due, or removes it if it is empty.
    fn reschedule(&mut self, at: usize, now: Second) {
        let age = match self.swarms[at].peers.records() {
            records if records.len() > MAX_SKIPPABLE => Some(Second::MAX_AGE),
            records => records.iter().map(|record| record.seen.age(now)).max(),
        };
        match age {
            Some(age) => self.oldest[at] = now.minus(age),
            None => self.remove(at),
        }
    }

    /// Expires the peers of a small swarm eagerly. Large swarms are left to the sweep.
    pub(super) fn refresh(&mut self, at: usize, now: Second) {
        let peers = &self.swarms[at].peers;
        if peers.is_small() && peers.records().iter().any(|record| record.expired(now, self.ttl)) {
            self.expire(at, usize::MAX, usize::MAX, now);
        }
    }

    fn expire(&mut self, at: usize, from: usize, budget: usize, now: Second) -> usize {
        let swarm = self.hash.info_hash(&self.swarms[at].info_hash);
        let partition = self.partition(swarm);
        let totals = &mut self.totals;
        let quota = &self.quota;
        let mut digest = self.digests.get_mut(partition);
        let on_remove = move |record: &Record<F>| {
            totals.expire(record, quota);
            if let Some(digest) = &mut digest {
                digest.remove(swarm, record);
            }
        };
        self.swarms[at].peers.expire(from, budget, now, self.ttl, &self.hash, on_remove)
    }
}
