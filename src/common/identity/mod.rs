//! Cluster identity, which keeps the data of different trackers apart.
//!
//! Tables and accounts merge, so any two copies that meet become one. To prevent that from happening by accident, each
//! cluster has a permanent [`ClusterId`]. A standalone node counts as a cluster of one.
//!
//! The identity and the cluster's [`Mode`] form a [`Label`], which is on each data directory, log, backup and link.
//! Data never passes between different labels unless an operator asks for it.
//!
//! The keys could not serve as the identity: a trial host that is given the cluster's secret looks just like a member
//! whose secret was replaced after a leak. A new cluster derives its ID from its placement key, so nodes that start
//! together need no election. An empty node that has derived the wrong ID adopts that of the cluster that it finds.

mod data_label;
#[cfg(test)]
mod frozen;
#[cfg(test)]
mod tests;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::data_label::{Claim, DataLabel, IdentityError, LABEL_LOG, ModeSettings, Origin, Requirement};
use crate::faults;

/// Identifies a cluster for its whole life, whatever happens to its keys. Displays as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ClusterId(pub u64);

/// Whom a cluster serves. The greater mode is the stricter one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Mode {
    /// Anyone.
    #[default]
    Public,
    /// Only registered users.
    Private,
}

/// A cluster's identity and mode, with which all its data is marked. Displays as `private cluster 0123456789abcdef`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Label {
    /// The cluster that has written the data.
    pub id: ClusterId,
    /// Its mode when the data was written.
    pub mode: Mode,
}

impl Label {
    /// Whether nodes with these labels may exchange data.
    pub fn matches(self, other: Self) -> bool {
        self == other || faults::IGNORE_IDENTITY.is_on()
    }
}

impl Mode {
    /// Returns the mode for a value of `private.enabled`.
    pub const fn new(is_private: bool) -> Self {
        if is_private { Self::Private } else { Self::Public }
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cluster {}", self.mode, self.id)
    }
}
