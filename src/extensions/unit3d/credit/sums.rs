//! The quantities with which the site credits an account.

use std::array;
use std::ops::{Add, Sub};

use tidings_accounting::Account;

use super::sql::{Value, Values};
use crate::database::Row;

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
    /// See [`Account::volume`].
    pub volume: i128,
}

impl Sums {
    /// The columns of `tidings_accounts` with the ledger's totals, in the order of the fields.
    pub(super) const COLUMNS: &[&str] =
        &["uploaded", "downloaded", "raw_uploaded", "raw_downloaded", "seedtime", "completed", "volume"];
    /// Those with the handover, which has no volume.
    pub(super) const HANDOVER_COLUMNS: &[&str] = &[
        "handover_uploaded",
        "handover_downloaded",
        "handover_raw_uploaded",
        "handover_raw_downloaded",
        "handover_seedtime",
        "handover_completed",
    ];

    /// `NULL` and a quantity without a column are zero.
    pub(super) fn read(row: &Row, columns: &[&str]) -> Self {
        let [uploaded, downloaded, raw_uploaded, raw_downloaded, seed_seconds, completed, volume] =
            array::from_fn(|at| columns.get(at).and_then(|column| row.get(*column)).unwrap_or_default());
        Self { uploaded, downloaded, raw_uploaded, raw_downloaded, seed_seconds, completed, volume }
    }

    pub(super) fn values(self, columns: &[&'static str]) -> Values {
        let Self { uploaded, downloaded, raw_uploaded, raw_downloaded, seed_seconds, completed, volume } = self;
        let sums = [uploaded, downloaded, raw_uploaded, raw_downloaded, seed_seconds, completed, volume];
        columns.iter().copied().zip(sums.map(Value::Signed)).collect()
    }

    /// Returns the greater of each quantity.
    pub(super) fn max(self, other: Self) -> Self {
        self.zip(other, i128::max)
    }

    /// Limits each quantity to the range from `min` to that of a signed `BIGINT`.
    pub(super) fn clamp(self, min: i64) -> Self {
        self.zip(self, |sum, _| sum.clamp(min.into(), i64::MAX.into()))
    }

    /// Limits each quantity to what the ledger can count.
    pub(super) fn saturate(self) -> Self {
        self.zip(self, |sum, _| sum.min(u64::MAX.into()))
    }

    fn zip(self, other: Self, combine: impl Fn(i128, i128) -> i128) -> Self {
        Self {
            uploaded: combine(self.uploaded, other.uploaded),
            downloaded: combine(self.downloaded, other.downloaded),
            raw_uploaded: combine(self.raw_uploaded, other.raw_uploaded),
            raw_downloaded: combine(self.raw_downloaded, other.raw_downloaded),
            seed_seconds: combine(self.seed_seconds, other.seed_seconds),
            completed: combine(self.completed, other.completed),
            volume: combine(self.volume, other.volume),
        }
    }
}

impl From<&Account> for Sums {
    fn from(Account { totals, volume, .. }: &Account) -> Self {
        Self {
            uploaded: totals.uploaded.into(),
            downloaded: totals.downloaded.into(),
            raw_uploaded: totals.raw_uploaded.into(),
            raw_downloaded: totals.raw_downloaded.into(),
            seed_seconds: (totals.seed_millis / 1000).into(),
            completed: totals.completed.into(),
            volume: (*volume).into(),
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
