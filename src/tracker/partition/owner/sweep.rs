//! Incremental expiry: each tick advances a pass over all records of an owner.
//!
//! Record ages depend on these passes. The last announce time is stored as 16-bit seconds ([`Second`]), which wrap
//! after 18 hours. A pass normally removes a record long before then, but a process can be suspended, frozen or stopped
//! in a debugger for any length of time.

use std::time::Duration;

use tidings_common::clock::{Now, Uptime};
use tidings_swarm::{AddressFamily, Layout, Second, Store};

use super::partitions::Partitions;
use crate::partition::{StoredFamily, with_layout};

/// Duration of a pass that has to examine every record.
const PASS_DURATION: Duration = Duration::from_secs(60);
/// Maximum elapsed time that one tick compensates for, so that catching up under load does not delay announces.
const MAX_CATCH_UP: Duration = Duration::from_secs(1);
/// Minimum records examined per tick.
const MIN_RECORDS: usize = 64;

/// Time after the start of a completed pass during which no age can wrap: with the peer TTL, less than 18 hours.
const EXACT_AGE_PERIOD: Duration = Duration::from_secs(Second::MAX_AGE as u64);

/// Expiry progress of one owner.
pub(crate) struct Sweep {
    /// The uptime of the last tick.
    last: Uptime,
    /// One for each store.
    passes: [Passes; Layout::ALL.len()],
    exact_until: Uptime,
}

/// The passes over one store.
#[derive(Clone, Copy)]
struct Passes {
    /// The uptime when the current pass began.
    began: Uptime,
    /// The uptime when the last complete pass began.
    complete: Uptime,
    /// Peak record count during the current pass. Using the current count would slow a pass as it removes records.
    records: usize,
}

impl Sweep {
    /// Starts at uptime `now`. The stores must be empty.
    pub(crate) fn new(now: Uptime) -> Self {
        Self {
            last: now,
            passes: [Passes { began: now, complete: now, records: 0 }; Layout::ALL.len()],
            exact_until: now + EXACT_AGE_PERIOD,
        }
    }

    /// Returns false if ages may have wrapped because no pass has completed for nine hours.
    pub(crate) fn ages_are_exact(&self, now: Now) -> bool {
        now.uptime <= self.exact_until
    }

    /// Examines records in proportion to the time since the last tick, which compensates for missed ticks.
    pub(crate) fn tick(&mut self, partitions: &mut Partitions, now: Now) {
        let elapsed = now.uptime.duration_since(self.last).min(MAX_CATCH_UP);
        self.last = now.uptime;
        let mut complete = now.uptime;
        for (layout, passes) in Layout::ALL.into_iter().zip(&mut self.passes) {
            with_layout!(layout, F => passes.step(F::store_mut(partitions), now, elapsed));
            complete = complete.min(passes.complete);
        }
        self.exact_until = complete + EXACT_AGE_PERIOD;
    }
}

impl Passes {
    fn step<F: AddressFamily>(&mut self, store: &mut Store<F>, now: Now, elapsed: Duration) {
        self.records = self.records.max(store.totals().records());
        let share = self.records as u128 * elapsed.as_millis() / PASS_DURATION.as_millis();
        if store.sweep((share as usize).max(MIN_RECORDS), Second::new(now.uptime.as_secs())) {
            *self = Self { began: now.uptime, complete: self.began, records: 0 };
        }
    }
}
