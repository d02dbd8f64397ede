//! Seed time, measured with two clocks of which either can be wrong.
//!
//! Each announce has a stamp and a wall-clock time. Stamps advance at the rate of real time, so they normally measure
//! the seed time. But they jump forward when a node with a fast clock joins, which must not be credited.
//!
//! After a jump, more time has passed by the stamps than by the wall clock, and the wall clock is used instead. A jump
//! lies between two announces, so it cannot exceed the longest interval of the period. A larger difference means that
//! the wall clock is wrong, and the stamps are used after all.

use std::time::Duration;

use crate::observation::{CLOCK_TOLERANCE, Moment};

/// A longer silence does not count as seed time.
const MAX_INTERVAL: Duration = Duration::from_mins(150);
/// A smaller lead within one interval may be skew between two nodes, which cancels out over a period.
const MIN_EVIDENT_JUMP: Duration = Duration::from_mins(1);

/// A time of uninterrupted seeding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub start: Moment,
    pub end: Moment,
    /// The longest interval between two of its announces, in whole seconds by their stamps.
    pub longest: u64,
}

impl Period {
    /// Returns the period between two consecutive announces of a seeder; `None` if they are too far apart.
    pub(crate) fn between(mut start: Moment, end: Moment) -> Option<Self> {
        if let Some(wall_time) = end.wall_time_since(start)
            && end.stamp.since(start.stamp) > 2 * wall_time + MIN_EVIDENT_JUMP
        {
            start.stamp = end.stamp.minus(wall_time);
        }
        let interval = end.stamp.since(start.stamp);
        (interval < MAX_INTERVAL).then_some(Self { start, end, longest: interval.as_secs() })
    }

    /// Combines periods that touch or overlap.
    pub(crate) fn join(periods: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        periods.into_iter().flatten().reduce(Self::extended)
    }

    /// Returns the disjoint periods that cover the given ones, oldest first.
    pub(crate) fn union(mut periods: Vec<Self>) -> Vec<Self> {
        periods.sort_by_key(|period| period.start);
        let mut union: Vec<Self> = Vec::new();
        for period in periods {
            match union.last_mut() {
                Some(last) if period.start.stamp <= last.end.stamp => *last = last.extended(period),
                _ => union.push(period),
            }
        }
        union
    }

    pub(crate) fn millis(&self) -> u64 {
        let by_stamps = Duration::from_millis((self.end.stamp.0 / 1000).saturating_sub(self.start.stamp.0 / 1000));
        let possible_jumps = CLOCK_TOLERANCE..Duration::from_secs(self.longest).saturating_add(CLOCK_TOLERANCE);
        let has_jumped = |wall_time: &Duration| possible_jumps.contains(&by_stamps.saturating_sub(*wall_time));
        self.end.wall_time_since(self.start).filter(has_jumped).unwrap_or(by_stamps).as_millis() as u64
    }

    fn extended(self, other: Self) -> Self {
        Self {
            start: self.start.min(other.start),
            end: self.end.max(other.end),
            longest: self.longest.max(other.longest),
        }
    }
}
