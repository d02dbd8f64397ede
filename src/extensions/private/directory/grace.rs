//! The time for which a replaced passkey or token secret stays valid.

use serde::{Deserialize, Serialize};

/// A grace period. It ends at a time of the wall clock, or once a node has seen its whole length pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct Grace {
    /// Its end by the writer's clock, in milliseconds since the Unix epoch.
    pub until: u64,
    /// Its length. Zero once it is over, whatever a clock says.
    pub seconds: u64,
}

impl Grace {
    /// `now` is in milliseconds since the Unix epoch.
    pub(crate) fn starting(now: u64, seconds: u64) -> Self {
        Self { until: now.saturating_add(seconds.saturating_mul(1000)), seconds }
    }

    /// `now` is in milliseconds since the Unix epoch.
    pub fn has_ended(self, now: u64) -> bool {
        self.seconds == 0 || self.until <= now
    }

    /// Returns a period that ends no later than either. `None` stands for a credential that has not been replaced.
    pub(crate) fn shorter(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        let both = one.into_iter().chain(other);
        both.reduce(|one, other| Self { until: one.until.min(other.until), seconds: one.seconds.min(other.seconds) })
    }
}
