//! The clock that timestamps announces on the node that receives them.
//!
//! Of two announces of a peer, the later one wins. A forwarded announce may reach several holders, and may reach them
//! late, so it carries the time of its arrival here. All its copies then yield the same record, and none overwrites a
//! newer announce.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::faults;
use tidings_swarm::{HlcTime, MAX_SKEW};

/// The part of its wait by which an announce is not backdated. It absorbs the usual differences between clocks, which
/// could otherwise put an announce before the peer's previous one.
pub(crate) const TOLERATED_WAIT: Duration = Duration::from_millis(100);

/// Moves the current `time` back for an announce that has `waited` on this node, as during a pause. The announce then
/// loses to any that its client has sent to another node meanwhile.
pub(crate) fn backdate(time: HlcTime, waited: Duration) -> HlcTime {
    if faults::APPLY_LATE.is_on() {
        return time;
    }
    time.minus(waited.saturating_sub(TOLERATED_WAIT).as_millis() as u64)
}

/// A hybrid logical clock that all threads of a node share.
///
/// It follows the clocks of the node's owners, so that an announce that is forwarded is later than one that was not.
#[derive(Debug, Default)]
pub struct AnnounceClock {
    /// The least time that has not been issued.
    next: AtomicU64,
    /// The greatest time of an owner.
    observed: AtomicU64,
}

impl AnnounceClock {
    /// Makes later times exceed `time`. `wall_millis` is the Unix time.
    #[inline]
    pub(crate) fn observe(&self, time: HlcTime, wall_millis: u64) {
        if time.millis() >= wall_millis && time.to_bits() <= limit(wall_millis) {
            self.observed.fetch_max(time.to_bits(), Relaxed);
        }
    }

    /// Returns `count` increasing times, which are not before the Unix time `wall_millis`.
    pub(crate) fn issue(&self, count: usize, wall_millis: u64) -> impl Iterator<Item = HlcTime> + use<> {
        // Ignore times from before the wall clock was set back. Holders would find them too far ahead, and replace
        // them.
        let plausible = |bits: u64| if bits <= limit(wall_millis) { bits } else { 0 };
        let after_owners = plausible(self.observed.load(Relaxed) + 1);
        let earliest = HlcTime::from_millis(wall_millis).to_bits().max(after_owners);
        let first_from = |next| plausible(next).max(earliest);
        let previous = self.next.update(Relaxed, Relaxed, |next| first_from(next) + count as u64);
        let first = first_from(previous);
        (first..first + count as u64).map(HlcTime::from_bits)
    }

    /// Whether this clock may have issued `time` already, or another that agrees with the Unix time `wall_millis`.
    pub(crate) fn has_passed(&self, time: HlcTime, wall_millis: u64) -> bool {
        time.millis() <= wall_millis || time.to_bits() < self.next.load(Relaxed)
    }
}

/// Returns the greatest time that other nodes accept.
fn limit(wall_millis: u64) -> u64 {
    HlcTime::from_millis(wall_millis + MAX_SKEW.as_millis() as u64).to_bits()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_owners_and_recovers_from_a_wrong_wall_clock() {
        let clock = AnnounceClock::default();
        let issue = |wall_millis| clock.issue(1, wall_millis).next().unwrap();
        let batch: Vec<_> = clock.issue(2, 1_000).collect();
        assert_eq!(batch, [HlcTime::from_millis(1_000), HlcTime::from_millis(1_000).next()]);
        assert_eq!(issue(900), batch[1].next());

        clock.observe(HlcTime::from_millis(30_000), 1_000);
        assert_eq!(issue(1_001), HlcTime::from_millis(30_000).next());

        assert_eq!(issue(3_600_000).millis(), 3_600_000);
        assert_eq!(issue(40_000).millis(), 40_000);
    }
}
