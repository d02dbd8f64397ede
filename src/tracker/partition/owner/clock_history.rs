//! Recent readings of an owner's logical clock, which limit how far a delayed announce is backdated.
//!
//! The logical clock stands still while it is ahead of the wall clock. Subtracting a real delay from it could then
//! order an announce before an older one.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_swarm::HlcTime;

/// Readings kept: 20 s at one per tick.
const CAPACITY: usize = 1_000;

/// Pairs of uptime and logical time, oldest first.
#[derive(Default)]
pub(super) struct ClockHistory(VecDeque<(Duration, HlcTime)>);

impl ClockHistory {
    pub(super) fn push(&mut self, uptime: Duration, time: HlcTime) {
        if self.0.len() == CAPACITY {
            self.0.pop_front();
        }
        self.0.push_back((uptime, time));
    }

    /// Returns the last reading at or before `uptime`, or zero.
    pub(super) fn at(&self, uptime: Duration) -> HlcTime {
        self.0.iter().rfind(|(at, _)| *at <= uptime).map(|(_, time)| *time).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use tidings_swarm::Hlc;

    use super::*;

    #[test]
    fn orders_events_while_the_clock_stands_still() {
        let (mut clock, mut history) = (Hlc::default(), ClockHistory::default());
        let older = clock.tick(30_000);
        history.push(Duration::from_secs(1), clock.tick(1_000));
        let newer = clock.tick(3_000);
        history.push(Duration::from_secs(4), clock.tick(4_000));
        let between = history.at(Duration::from_secs(2));
        assert!(older < between && between < newer);
    }
}
