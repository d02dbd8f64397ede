//! The bound on how fast an account can grow.

use serde::{Deserialize, Serialize};

use crate::entry::LedgerTime;

/// What a new account may report at once, in bytes. It also covers stamps that are closer than their announces were.
pub(crate) const INITIAL_BYTES: u64 = 64 << 30;
/// The most that an allowance can hold, in bytes. It refills in about four hours.
pub(crate) const MAX_BYTES: u64 = 16 << 40;
/// 10 Gbit/s.
const BYTES_PER_MICROSECOND: u64 = 1250;

/// A token bucket of bytes, which all clients of an account share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Allowance {
    bytes: u64,
    at: LedgerTime,
}

impl Allowance {
    pub(crate) const fn new(at: LedgerTime) -> Self {
        Self { bytes: INITIAL_BYTES, at }
    }

    /// Takes bytes from what has accrued until `now`. Returns `false`, and takes nothing, if that is too little.
    pub(crate) fn take(&mut self, bytes: u64, now: LedgerTime) -> bool {
        let accrued = now.0.saturating_sub(self.at.0).saturating_mul(BYTES_PER_MICROSECOND);
        let Some(rest) = self.bytes.saturating_add(accrued).min(MAX_BYTES).checked_sub(bytes) else { return false };
        *self = Self { bytes: rest, at: self.at.max(now) };
        true
    }
}
