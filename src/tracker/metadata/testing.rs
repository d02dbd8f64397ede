//! A clock and an author for the tests of tables.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_common::clock::{Clock, Now};

use super::Audit;

pub const START: u64 = 1_700_000_000_000;

/// A settable wall clock whose uptime stands still.
pub struct WallClock(pub AtomicU64);

impl WallClock {
    pub fn at(millis: u64) -> Arc<Self> {
        Arc::new(Self(millis.into()))
    }

    pub fn advance(&self, millis: u64) {
        self.0.fetch_add(millis, Relaxed);
    }
}

impl Clock for WallClock {
    fn now(&self) -> Now {
        Now { wall_millis: self.0.load(Relaxed), ..Now::default() }
    }
}

pub fn audit() -> Audit {
    Audit { author: "ann".into(), reason: "takedown notice".into() }
}
