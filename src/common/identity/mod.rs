//! The site that data belongs to.
//!
//! A *site* is one tracker: a standalone node or a cluster, with all the data that it has ever had. Its [`Label`] is on
//! each data directory, log, backup and link, and data never passes between different labels unless an operator asks for
//! it. `docs/design/cluster-identity.md` gives the rationale.

mod data_label;
#[cfg(test)]
mod frozen;
mod labelled;
#[cfg(test)]
mod tests;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::data_label::{Claim, DataLabel, ModeSettings, Origin, Requirement, SiteError};
use crate::faults;

/// Identifies a site for its whole life, whatever happens to its keys. Displays as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct SiteId(pub u64);

/// Whom a site serves. The greater mode is the stricter one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Mode {
    /// Anyone.
    #[default]
    Public,
    /// Only registered users.
    Private,
}

/// A site and its mode. Displays as `private site 0123456789abcdef`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Label {
    /// The site.
    pub id: SiteId,
    /// Its mode when the data was written.
    pub mode: Mode,
}

impl Label {
    /// Whether nodes with these labels may exchange data.
    pub fn matches(self, other: Self) -> bool {
        self == other || faults::IGNORE_SITE.is_on()
    }
}

impl Mode {
    /// Returns the mode for a value of `private.enabled`.
    pub const fn new(is_private: bool) -> Self {
        if is_private { Self::Private } else { Self::Public }
    }

    /// Returns `public` or `private`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::Private => "private",
        }
    }
}

impl fmt::Display for SiteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for SiteId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} site {}", self.mode, self.id)
    }
}
