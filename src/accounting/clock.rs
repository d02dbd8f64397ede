//! The clock that orders announces.

use std::time::Duration;

use tidings_common::clock::Now;

use crate::entry::LedgerTime;

/// Maximum lead over the wall clock to which a client can advance the ledger's.
const MAX_ECHO_LEAD: Duration = Duration::from_hours(365 * 24);

/// A hybrid logical clock (Kulkarni et al., 2014) whose physical part is monotonic.
///
/// It reads the wall clock only when the process starts, so a step of that clock reorders nothing. It jumps to any
/// later stamp that it learns of, however far ahead, and runs on from there.
pub(crate) struct LedgerClock {
    /// The reading at an uptime of zero.
    base: LedgerTime,
    /// No later entry gets this stamp or a lower one.
    last: LedgerTime,
}

impl LedgerClock {
    pub(crate) fn new(now: Now) -> Self {
        Self { base: LedgerTime::from_millis(now.wall_millis).minus(now.uptime), last: LedgerTime::ZERO }
    }

    pub(crate) fn read(&self, uptime: Duration) -> LedgerTime {
        self.base.plus(uptime).max(self.last)
    }

    /// Returns a stamp above all that were issued or observed.
    pub(crate) fn issue(&mut self, uptime: Duration) -> LedgerTime {
        self.last = self.read(uptime).max(self.last.plus(Duration::from_micros(1)));
        self.last
    }

    /// Whether a client may have got `echo` from a node. A revoked node has the key to forge one, and must not be able to
    /// exhaust the stamps.
    pub(crate) fn is_plausible(&self, echo: LedgerTime, now: Now) -> bool {
        echo <= self.read(now.uptime).max(LedgerTime::from_millis(now.wall_millis).plus(MAX_ECHO_LEAD))
    }

    /// Orders all later entries after `stamp`.
    pub(crate) fn observe(&mut self, stamp: LedgerTime, uptime: Duration) {
        self.base = self.base.max(stamp.minus(uptime));
        self.last = self.last.max(stamp);
    }
}
