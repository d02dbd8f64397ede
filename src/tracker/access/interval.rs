//! Selection of the announce interval in replies.

use tidings_protocol::Source;
use tidings_telemetry::trace::names::key;

use crate::outcomes::TraceSlot;

/// Minimum interval that tracker lists such as newTrackon accept, in seconds.
const MIN_INTERVAL: u32 = 300;
/// Maximum interval that clients accept, in seconds.
const MAX_INTERVAL: u32 = 10_800;

/// Ratio of the normal interval to the short one: two minutes by default, longer in emergency mode.
const RETRY_DIVISOR: u32 = 15;
/// Lower bound for the short interval, in seconds, unless half the normal one is shorter.
const MIN_RETRY_INTERVAL: u32 = 30;
/// Ratio of an interval to its greatest jitter.
const JITTER_DIVISOR: u32 = 10;
/// The same for the short interval.
const RETRY_JITTER_DIVISOR: u32 = 4;

/// The quality of a reply, which determines how soon the client should announce again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// From a holder.
    Normal,
    /// From a holder, to a leecher without a live seeder that starts in a public swarm, or while a region is unreachable.
    NoSeeder,
    /// The reply may lack peers, because no holder was reachable or the client has been kept out of the swarm.
    Stale,
}

impl ReplyKind {
    /// Returns the kind of a reply from `source`, to a client that may await a seeder.
    #[inline]
    pub fn of(source: Source, awaits_seeder: bool) -> Self {
        match source {
            Source::Stale => Self::Stale,
            _ if awaits_seeder => Self::NoSeeder,
            _ => Self::Normal,
        }
    }
}

/// Why a reply has its interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum IntervalReason {
    Normal,
    Emergency,
    Retry,
    NoSeeder,
}

impl IntervalReason {
    /// Returns the name in spans and lookups.
    pub const fn label(self) -> &'static str {
        self.into_str()
    }

    /// Returns a clause that explains the reason to an operator.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Normal => "announce.interval applies",
            Self::Emergency => "emergency mode is on, so emergency.interval applies",
            Self::Retry => "the reply may lack peers, so the client should ask again soon",
            Self::NoSeeder => "the reply has no live seeder, so the leecher should ask again soon",
        }
    }
}

/// Announce intervals before jitter, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct AnnounceIntervals {
    pub(super) normal: u32,
    /// The reason for `normal`.
    basis: IntervalReason,
}

impl AnnounceIntervals {
    pub(super) fn new(normal: u32) -> Self {
        Self { normal, basis: IntervalReason::Normal }
    }

    pub(super) fn in_emergency(self) -> Self {
        Self { basis: IntervalReason::Emergency, ..self }
    }

    pub(super) fn short(self) -> u32 {
        (self.normal / RETRY_DIVISOR).max(MIN_RETRY_INTERVAL).min(self.normal.div_ceil(2))
    }

    /// Returns why [`Self::choose`] returns what it does.
    pub fn reason(self, kind: ReplyKind) -> IntervalReason {
        match kind {
            ReplyKind::Normal => self.basis,
            ReplyKind::NoSeeder => IntervalReason::NoSeeder,
            ReplyKind::Stale => IntervalReason::Retry,
        }
    }

    /// Like [`Self::choose`], and records the interval if the announce is traced.
    #[inline]
    pub(crate) fn choose_traced(self, kind: ReplyKind, random: u32, trace: &mut TraceSlot) -> u32 {
        let interval = self.choose(kind, random);
        if let Some(trace) = trace.get() {
            trace.root().set_once(key::INTERVAL, i64::from(interval));
            trace.root().set_once(key::INTERVAL_REASON, self.reason(kind).label());
        }
        interval
    }

    /// Returns the interval for one reply, in seconds. `random` must be uniform over all of `u32`.
    ///
    /// Jitter of ±10 % spreads out clients that started together (trap 27), and of ±25 % those that retry after an
    /// outage. It never takes an interval out of the range that clients and tracker lists accept.
    #[inline]
    pub fn choose(self, kind: ReplyKind, random: u32) -> u32 {
        let (interval, spread) = match kind {
            ReplyKind::Normal => (self.normal, self.normal / JITTER_DIVISOR),
            ReplyKind::NoSeeder | ReplyKind::Stale => (self.short(), self.short() / RETRY_JITTER_DIVISOR),
        };
        let floor = if interval >= MIN_INTERVAL { MIN_INTERVAL } else { 0 };
        let shortest = (interval - spread).max(floor);
        let longest = interval.saturating_add(spread).min(interval.max(MAX_INTERVAL));
        let choices = u64::from(longest - shortest) + 1;
        shortest + ((u64::from(random) * choices) >> u32::BITS) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trap_27_jitter_stays_in_the_accepted_range() {
        for (normal, range) in [(300, [300, 330]), (320, [300, 352]), (100, [90, 110]), (10_800, [9_720, 10_800])] {
            let intervals = AnnounceIntervals::new(normal);
            assert_eq!([0, u32::MAX].map(|random| intervals.choose(ReplyKind::Normal, random)), range, "{normal}");
        }
    }

    #[test]
    fn stale_reply_has_short_interval() {
        for (normal, range) in [(1800, [90, 150]), (3600, [180, 300]), (300, [23, 37]), (8, [3, 5]), (1, [1, 1])] {
            let intervals = AnnounceIntervals::new(normal);
            assert_eq!([0, u32::MAX].map(|random| intervals.choose(ReplyKind::Stale, random)), range, "{normal}");
        }
    }
}
