//! An injectable clock, so that tests and the simulation control time.

use std::ops::{Add, AddAssign};
use std::time::{Duration, SystemTime};

use rustix::time::{ClockId, clock_gettime};

/// A point in time on a monotonic clock that starts at zero: the node's [`Clock`], unless its holder says otherwise.
///
/// It resembles [`std::time::Instant`], but tests can construct one. It cannot be compared with the times of another
/// clock, such as that of another process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, serde::Serialize)]
pub struct Uptime(Duration);

impl Uptime {
    /// The start of the clock. No point in time is earlier.
    pub const ZERO: Self = Self(Duration::ZERO);
    /// A point in time that is never reached.
    pub const MAX: Self = Self(Duration::MAX);

    /// Returns the point in time that is `seconds` after the start of the clock.
    #[inline]
    pub const fn from_secs(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    /// Returns the point in time that is `millis` milliseconds after the start of the clock.
    #[inline]
    pub const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    /// Returns the whole seconds since the start of the clock.
    #[inline]
    pub const fn as_secs(self) -> u64 {
        self.0.as_secs()
    }

    /// Returns the whole milliseconds since the start of the clock.
    #[inline]
    pub const fn as_millis(self) -> u64 {
        self.0.as_secs().saturating_mul(1000).saturating_add(self.0.subsec_millis() as u64)
    }

    /// Returns the time since the start of the clock.
    #[inline]
    pub const fn since_start(self) -> Duration {
        self.0
    }

    /// Returns the time from `earlier` to this point, or zero if `earlier` is later.
    #[inline]
    pub const fn duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the point that is `time` later, but at most [`Uptime::MAX`].
    #[inline]
    pub const fn saturating_add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }

    /// Returns the point that is `time` earlier, but at least [`Uptime::ZERO`]. There is no `-` operator, because it
    /// would panic shortly after the start.
    #[inline]
    pub const fn saturating_sub(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time))
    }
}

impl Add<Duration> for Uptime {
    type Output = Self;

    #[inline]
    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for Uptime {
    #[inline]
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

/// A reading of the monotonic and wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, which is zero when the node starts and includes system suspend.
    pub uptime: Uptime,
    /// Milliseconds since the Unix epoch; may jump.
    pub wall_millis: u64,
}

impl Now {
    /// Returns the wall-clock time, in whole milliseconds.
    pub fn wall_time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.wall_millis)
    }

    /// Seconds since the Unix epoch, modulo 2^32.
    pub fn wall_seconds(self) -> u32 {
        (self.wall_millis / 1000) as u32
    }
}

/// Returns the time from the Unix epoch to `time`, or zero if `time` is earlier.
pub fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// A source of monotonic and wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Reads the monotonic and wall clocks.
    fn now(&self) -> Now;

    /// Reads only the monotonic clock, which is cheaper than [`Clock::now`].
    fn uptime(&self) -> Uptime {
        self.now().uptime
    }

    /// Returns the time until the uptime is a multiple of `period`, which must not be zero. It skips a multiple that
    /// is less than half a period away.
    ///
    /// Periodic tasks that sleep for this long share their wake-ups, which cost more than most of their work.
    fn until_tick(&self, period: Duration) -> Duration {
        let since_tick = Duration::from_nanos_u128(self.uptime().0.as_nanos() % period.as_nanos());
        if since_tick <= period / 2 { period - since_tick } else { 2 * period - since_tick }
    }

    /// The wall-clock time at which the uptime was zero, computed from the current readings.
    fn started(&self) -> SystemTime {
        let now = self.now();
        now.wall_time().checked_sub(now.uptime.0).unwrap_or(SystemTime::UNIX_EPOCH)
    }
}

/// A [`Clock`] backed by `CLOCK_BOOTTIME` and `CLOCK_REALTIME`.
#[derive(Debug)]
pub struct SystemClock {
    /// The value of [`since_boot`] at creation.
    start: Duration,
}

impl SystemClock {
    /// Creates a clock whose uptime starts at zero.
    pub fn start() -> Self {
        Self { start: since_boot() }
    }
}

/// Unlike [`std::time::Instant`], this advances during suspend, so a resumed node does not serve expired peers. Both
/// cost the same to read.
#[inline]
fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the only source of real time")]
    fn now(&self) -> Now {
        let wall = since_epoch(SystemTime::now());
        Now { uptime: self.uptime(), wall_millis: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX) }
    }

    #[inline]
    fn uptime(&self) -> Uptime {
        Uptime(since_boot().saturating_sub(self.start))
    }

    #[expect(clippy::disallowed_methods, reason = "the only source of real time")]
    fn started(&self) -> SystemTime {
        SystemTime::now().checked_sub(self.uptime().0).unwrap_or(SystemTime::UNIX_EPOCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_matches_the_kernel() {
        let kernel = || {
            let text = std::fs::read_to_string("/proc/uptime").unwrap();
            text.split(' ').next().unwrap().parse::<f64>().unwrap()
        };
        let before = kernel();
        let read = since_boot().as_secs_f64();
        let after = kernel();
        // The kernel rounds to hundredths.
        assert!((before..after + 0.011).contains(&read), "{before} {read} {after}");
    }

    /// Repeats the test above in a time namespace that appears to have been suspended for a day.
    #[test]
    #[ignore = "needs root, unshare"]
    fn uptime_includes_suspended_time() {
        let output = std::process::Command::new("unshare")
            .args(["--time", "--boottime", "86400", "--fork", "--"])
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", "clock::tests::uptime_matches_the_kernel"])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
    }
}
