//! The clock that orders announces.

use std::time::Duration;

use tidings_common::clock::Now;

use crate::entry::Stamp;

/// Maximum lead over the wall clock to which a client can advance the ledger's.
const MAX_ECHO_LEAD: Duration = Duration::from_hours(365 * 24);

/// A hybrid logical clock (Kulkarni et al., 2014) whose physical part is monotonic.
///
/// It reads the wall clock only when the process starts, so a step of that clock reorders nothing. It jumps to any
/// later stamp that it learns of, however far ahead, and runs on from there.
pub(crate) struct LedgerClock {
    /// The reading at an uptime of zero.
    base: Stamp,
    /// No later entry gets this stamp or a lower one.
    last: Stamp,
}

impl LedgerClock {
    pub(crate) fn new(now: Now) -> Self {
        Self { base: Stamp::from_millis(now.wall_millis).minus(now.uptime), last: Stamp(0) }
    }

    pub(crate) fn read(&self, uptime: Duration) -> Stamp {
        self.base.plus(uptime).max(self.last)
    }

    /// Returns a stamp above all that were issued or observed.
    pub(crate) fn issue(&mut self, uptime: Duration) -> Stamp {
        self.last = self.read(uptime).max(self.last.plus(Duration::from_micros(1)));
        self.last
    }

    /// Whether a client may have got `echo` from a node. A revoked node has the key to forge one, and must not be able to
    /// exhaust the stamps.
    pub(crate) fn is_plausible(&self, echo: Stamp, now: Now) -> bool {
        echo <= self.read(now.uptime).max(Stamp::from_millis(now.wall_millis).plus(MAX_ECHO_LEAD))
    }

    /// Orders all later entries after `stamp`.
    pub(crate) fn observe(&mut self, stamp: Stamp, uptime: Duration) {
        self.base = self.base.max(stamp.minus(uptime));
        self.last = self.last.max(stamp);
    }
}
