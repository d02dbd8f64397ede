//! Removes the expired records of an owner, in passes over all records. Each tick does a part of a pass.
//!
//! The ages of records depend on these passes, too. A record has the time of its peer's last announce as seconds in 16 bits
//! ([`Second`]), so its age is wrong once more than 18 hours have passed since. Usually a pass removes it long before that.
//! But a process can be paused for any length of time: suspended, frozen, or stopped in a debugger.

use std::time::Duration;

use super::partitions::Partitions;
use tidings_common::clock::Now;
use tidings_swarm::{AddressFamily, Second, Store, Totals};

/// The time that a pass over all records takes.
const PASS: Duration = Duration::from_secs(60);
/// The most time that one tick makes up for. Under a load that delays ticks, each looks at more records, but not at so
/// many that announces are delayed.
const MAX_CATCH_UP: Duration = Duration::from_secs(1);
/// The least number of records that a tick looks at.
const MIN_RECORDS: usize = 64;

/// How long all ages are exact after the beginning of a complete pass. Together with the lifetime of a peer, that is less
/// than the 18 hours.
const EXACT: Duration = Duration::from_secs(Second::MAX_AGE as u64);

/// The passes over the stores of an owner.
pub struct Sweep {
    /// The uptime of the last tick.
    last: Duration,
    /// Of IPv4 and IPv6.
    passes: [Passes; 2],
    exact_until: Duration,
}

/// The passes over one store.
#[derive(Clone, Copy)]
struct Passes {
    /// The uptime when the current pass began.
    began: Duration,
    /// The uptime when the last complete pass began.
    complete: Duration,
    /// The most records that there have been during the current pass. If it counted only those that are left, a pass
    /// would take longer the more it removes.
    records: usize,
}

impl Sweep {
    /// Begins at this uptime, with stores that are empty.
    pub fn new(now: Duration) -> Self {
        Self { last: now, passes: [Passes { began: now, complete: now, records: 0 }; 2], exact_until: now + EXACT }
    }

    /// Whether the ages of all records can still be computed. If not, no pass has ended for nine hours.
    pub fn ages_are_exact(&self, now: Now) -> bool {
        now.uptime <= self.exact_until
    }

    /// Looks at the share of the records that is due for the time since the last tick, even if ticks were missed.
    pub fn tick(&mut self, partitions: &mut Partitions, now: Now) {
        let elapsed = now.uptime.saturating_sub(self.last).min(MAX_CATCH_UP);
        self.last = now.uptime;
        let [v4, v6] = &mut self.passes;
        v4.step(&mut partitions.v4, now, elapsed);
        v6.step(&mut partitions.v6, now, elapsed);
        self.exact_until = v4.complete.min(v6.complete) + EXACT;
    }
}

impl Passes {
    fn step<F: AddressFamily>(&mut self, store: &mut Store<F>, now: Now, elapsed: Duration) {
        let Totals { leechers, partial_seeds, seeders, stopped, .. } = store.totals();
        self.records = self.records.max(leechers + partial_seeds + seeders + stopped);
        let share = self.records as u128 * elapsed.as_millis() / PASS.as_millis();
        if store.sweep((share as usize).max(MIN_RECORDS), Second::new(now.uptime.as_secs())) {
            *self = Self { began: now.uptime, complete: self.began, records: 0 };
        }
    }
}
