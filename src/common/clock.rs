//! Time, which comes in from outside so that a simulation can drive a node.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use rustix::time::{ClockId, clock_gettime};

/// A thread that has not run for longer than this was paused. A busy machine does not delay it for so long, and no client
/// asks another node before this time is over.
const PAUSE: Duration = Duration::from_secs(1);
/// How long after a pause a thread may still be reading what arrived during it.
const SETTLED: Duration = Duration::from_secs(1);

/// One reading of both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Time since the node's start, also while the machine was suspended; never goes back.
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

pub trait Clock: Send + Sync + 'static {
    /// Reads both clocks.
    fn now(&self) -> Now;

    /// Reads the uptime alone, which is cheaper.
    fn uptime(&self) -> Duration {
        self.now().uptime
    }

    /// The wall-clock time at which the uptime was zero, computed from the current readings.
    fn started(&self) -> SystemTime {
        let now = self.now();
        let wall = SystemTime::UNIX_EPOCH + Duration::from_millis(now.wall_millis);
        wall.checked_sub(now.uptime).unwrap_or(SystemTime::UNIX_EPOCH)
    }
}

/// The system's clocks.
#[derive(Debug)]
pub struct SystemClock {
    /// By [`since_boot`].
    start: Duration,
}

impl SystemClock {
    /// A clock whose uptime starts now.
    pub fn start() -> Self {
        Self { start: since_boot() }
    }
}

/// Unlike [`std::time::Instant`], this goes on while the machine is suspended: otherwise it would return the peers of the day
/// before when it wakes. It takes as long to read.
#[inline]
fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the one place where real time comes in")]
    fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Now { uptime: self.uptime(), wall_millis: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX) }
    }

    #[inline]
    fn uptime(&self) -> Duration {
        since_boot().saturating_sub(self.start)
    }

    #[expect(clippy::disallowed_methods, reason = "the one place where real time comes in")]
    fn started(&self) -> SystemTime {
        SystemTime::now().checked_sub(self.uptime()).unwrap_or(SystemTime::UNIX_EPOCH)
    }
}

/// Notices that a thread was paused: its process was stopped, its machine was suspended or had no time for it. What clients sent
/// meanwhile is out of date: they have asked another node, and may have announced something else there.
///
/// All times are uptimes, as read by the thread itself.
#[derive(Debug)]
pub struct Pauses {
    /// Nanoseconds; [`u64::MAX`] before the first reading.
    last: AtomicU64,
    /// When the last pause ended, in nanoseconds; zero if there was none.
    ended: AtomicU64,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { last: AtomicU64::new(u64::MAX), ended: AtomicU64::new(0) }
    }
}

impl Pauses {
    /// Notes that the thread is running. To be called on that thread several times a second.
    #[inline]
    pub fn observe(&self, now: Duration) {
        let now = nanos(now);
        // Only one thread writes.
        if now.saturating_sub(self.last.load(Relaxed)) > nanos(PAUSE) {
            self.ended.store(now, Relaxed);
        }
        self.last.store(now, Relaxed);
    }

    /// Whether something that arrived after `then` may have waited for a pause to end.
    #[inline]
    pub fn since(&self, then: Duration, now: Duration) -> bool {
        let ended = self.ended.load(Relaxed);
        ended > nanos(then) && nanos(now).saturating_sub(ended) < nanos(SETTLED)
    }
}

fn nanos(time: Duration) -> u64 {
    time.as_secs().wrapping_mul(1_000_000_000).wrapping_add(time.subsec_nanos().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn uptime_matches_the_kernel() {
        let kernel = || {
            let text = std::fs::read_to_string("/proc/uptime").unwrap();
            text.split(' ').next().unwrap().parse::<f64>().unwrap()
        };
        let (before, read, after) = (kernel(), since_boot().as_secs_f64(), kernel());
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

    #[test]
    fn what_waited_for_the_end_of_a_pause_is_late() {
        let pauses = Pauses::default();
        pauses.observe(millis(10_000));
        assert!(!pauses.since(Duration::ZERO, millis(10_000)), "the first reading is no pause");
        pauses.observe(millis(11_000));
        assert!(!pauses.since(Duration::ZERO, millis(11_000)));
        pauses.observe(millis(12_001));
        assert!(pauses.since(millis(11_000), millis(12_001)));
        assert!(!pauses.since(millis(12_001), millis(12_002)), "it came after the pause");
        assert!(pauses.since(millis(11_000), millis(13_000)));
        assert!(!pauses.since(millis(11_000), millis(13_001)), "what waited has been read long ago");
    }
}
