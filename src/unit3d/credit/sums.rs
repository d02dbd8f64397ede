//! The quantities with which the site credits an account.

use std::ops::{Add, Sub};

use tidings_accounting::Totals;

/// Totals, or the difference between two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    /// Bytes, multiplied by the upload factor.
    pub uploaded: i128,
    /// Bytes, multiplied by the download factor.
    pub downloaded: i128,
    pub raw_uploaded: i128,
    pub raw_downloaded: i128,
    pub seed_seconds: i128,
    pub completed: i128,
}

impl Sums {
    /// Returns the greater of each quantity.
    pub(super) fn max(self, other: Self) -> Self {
        self.zip(other, i128::max)
    }

    fn zip(self, other: Self, combine: fn(i128, i128) -> i128) -> Self {
        Self {
            uploaded: combine(self.uploaded, other.uploaded),
            downloaded: combine(self.downloaded, other.downloaded),
            raw_uploaded: combine(self.raw_uploaded, other.raw_uploaded),
            raw_downloaded: combine(self.raw_downloaded, other.raw_downloaded),
            seed_seconds: combine(self.seed_seconds, other.seed_seconds),
            completed: combine(self.completed, other.completed),
        }
    }
}

impl From<Totals> for Sums {
    fn from(totals: Totals) -> Self {
        Self {
            uploaded: totals.uploaded.into(),
            downloaded: totals.downloaded.into(),
            raw_uploaded: totals.raw_uploaded.into(),
            raw_downloaded: totals.raw_downloaded.into(),
            seed_seconds: (totals.seed_millis / 1000).into(),
            completed: totals.completed.into(),
        }
    }
}

impl Add for Sums {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, i128::add)
    }
}

impl Sub for Sums {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.zip(other, i128::sub)
    }
}
