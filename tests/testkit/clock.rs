//! Wrong clocks, for nodes in this process and in others.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidings_common::clock::{Clock, Now, SystemClock};

/// Returns the Unix time in milliseconds.
pub fn now_millis() -> u64 {
    SystemClock::start().now().wall_millis
}

/// Returns the environment of a process whose wall clock is off by a signed number of seconds. The dynamic linker expands
/// `$LIB`.
pub const fn clock_offset(seconds: &'static str) -> [(&'static str, &'static str); 3] {
    [
        ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
        ("FAKETIME", seconds),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ]
}

/// The system's clock, which a test can set, fast-forward and stop.
pub struct TestClock {
    system: SystemClock,
    frozen: OnceLock<Now>,
    skew_millis: AtomicI64,
    skipped_secs: AtomicU64,
}

impl TestClock {
    /// Returns a clock whose wall time is ahead by `seconds`, or behind if that is negative.
    pub fn skewed(seconds: i64) -> Arc<Self> {
        let skew_millis = AtomicI64::new(seconds * 1000);
        Arc::new(Self { system: SystemClock::start(), frozen: OnceLock::new(), skew_millis, skipped_secs: 0.into() })
    }

    /// Moves the wall time forward, but not the uptime.
    pub fn advance(&self, by: Duration) {
        self.skew_millis.fetch_add(by.as_millis() as i64, Relaxed);
    }

    /// Lets `seconds` pass at once, in both the wall time and the uptime.
    pub fn skip(&self, seconds: u64) {
        self.skipped_secs.fetch_add(seconds, Relaxed);
    }

    /// Stops the clock, so that only the test moves it.
    pub fn freeze(&self) {
        self.frozen.get_or_init(|| self.system.now());
    }
}

impl Clock for TestClock {
    fn now(&self) -> Now {
        let now = self.frozen.get().copied().unwrap_or_else(|| self.system.now());
        let skipped = self.skipped_secs.load(Relaxed);
        let wall_millis = (now.wall_millis + skipped * 1000).saturating_add_signed(self.skew_millis.load(Relaxed));
        Now { uptime: now.uptime + Duration::from_secs(skipped), wall_millis }
    }
}
