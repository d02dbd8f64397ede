//! An injectable clock, so that tests and the simulation control time.

use std::time::{Duration, SystemTime};

use rustix::time::{ClockId, clock_gettime};

/// A reading of the monotonic and wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time since the node started, including system suspend.
    pub uptime: Duration,
    /// Milliseconds since the Unix epoch; may jump.
    pub wall_millis: u64,
}

impl Now {
    /// Seconds since the Unix epoch, modulo 2^32.
    pub fn wall_seconds(self) -> u32 {
        (self.wall_millis / 1000) as u32
    }
}

/// A source of monotonic and wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Reads the monotonic and wall clocks.
    fn now(&self) -> Now;

    /// Reads only the monotonic clock, which is cheaper than [`Clock::now`].
    fn uptime(&self) -> Duration {
        self.now().uptime
    }

    /// Returns the time until the uptime is a multiple of `period`, which must not be zero. It skips a multiple that
    /// is less than half a period away.
    ///
    /// Periodic tasks that sleep for this long share their wake-ups, which cost more than most of their work.
    fn until_tick(&self, period: Duration) -> Duration {
        let since_tick = Duration::from_nanos_u128(self.uptime().as_nanos() % period.as_nanos());
        if since_tick <= period / 2 { period - since_tick } else { 2 * period - since_tick }
    }

    /// The wall-clock time at which the uptime was zero, computed from the current readings.
    fn started(&self) -> SystemTime {
        let now = self.now();
        let wall = SystemTime::UNIX_EPOCH + Duration::from_millis(now.wall_millis);
        wall.checked_sub(now.uptime).unwrap_or(SystemTime::UNIX_EPOCH)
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
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Now { uptime: self.uptime(), wall_millis: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX) }
    }

    #[inline]
    fn uptime(&self) -> Duration {
        since_boot().saturating_sub(self.start)
    }

    #[expect(clippy::disallowed_methods, reason = "the only source of real time")]
    fn started(&self) -> SystemTime {
        SystemTime::now().checked_sub(self.uptime()).unwrap_or(SystemTime::UNIX_EPOCH)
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
