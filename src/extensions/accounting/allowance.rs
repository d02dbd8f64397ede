//! The bound on how fast an account's upload can grow.

use std::time::Duration;

use crate::entry::UploadRate;
use crate::observation::{CLOCK_TOLERANCE, Moment};

/// What a new account may report at once, in bytes. It also covers stamps that are closer than their announces were.
pub(crate) const INITIAL_BYTES: u64 = 64 << 30;
/// Time for which an allowance can be saved up.
const MAX_SAVED: Duration = Duration::from_hours(4);

/// A token bucket of bytes, which all clients of an account share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    pub bytes: u64,
    pub at: Moment,
}

/// Returns the most that an allowance can hold, in bytes.
pub(crate) fn capacity(rate: UploadRate) -> u64 {
    rate.bytes_in(MAX_SAVED).max(INITIAL_BYTES)
}

impl Allowance {
    pub(crate) const fn new(at: Moment) -> Self {
        Self { bytes: INITIAL_BYTES, at }
    }

    /// Adds what has accrued until `now` by the faster of the two clocks, so that a wrong one costs no credit.
    pub(crate) fn refill(&mut self, now: Moment, rate: UploadRate) {
        if now.stamp < self.at.stamp {
            return;
        }
        let wall_time = now.wall_time_since(self.at).unwrap_or_default().saturating_sub(CLOCK_TOLERANCE);
        let accrued = rate.bytes_in(now.stamp.since(self.at.stamp).max(wall_time));
        // Otherwise a client that alternates between two nodes would gain their skew each time.
        let at = Moment { time: now.time.max(self.at.time), ..now };
        *self = Self { bytes: self.bytes.saturating_add(accrued).min(capacity(rate)), at };
    }

    /// Takes up to `bytes`, and returns how many.
    pub(crate) fn take(&mut self, bytes: u64) -> u64 {
        let taken = bytes.min(self.bytes);
        self.bytes -= taken;
        taken
    }
}
