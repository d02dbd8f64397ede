//! Selection of the announce interval in replies.

use tidings_protocol::{Announce, Event};
use tidings_telemetry::trace::names::key;

use crate::outcomes::TraceSlot;

/// Minimum interval that tracker lists such as newTrackon accept, in seconds.
const MIN_INTERVAL: u32 = 300;
/// Maximum interval that clients accept, in seconds.
const MAX_INTERVAL: u32 = 10_800;
/// Allowance for clients that announce after their jittered interval has passed, in seconds.
const GRACE_PERIOD: u32 = 60;

/// Ratio of the normal interval to that of an empty stale reply: two minutes by default, longer in emergency mode.
const RETRY_DIVISOR: u32 = 15;
/// Lower bound for the interval of an empty stale reply, in seconds, unless half the normal one is shorter.
const MIN_RETRY_INTERVAL: u32 = 30;
/// Ratio of an interval to its greatest jitter.
const JITTER_DIVISOR: u32 = 10;
/// The same for an empty stale reply.
const RETRY_JITTER_DIVISOR: u32 = 4;

/// The quality of a reply, which determines how soon the client should announce again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// From a holder.
    Fresh,
    /// No holder was reachable, but the client has peers to work with or has stopped.
    Stale,
    /// No holder was reachable, and the client is left without peers.
    StaleEmpty,
}

impl Freshness {
    /// Classifies the reply to `announce`, given its peers in compact form.
    pub fn of(stale: bool, announce: &Announce, peers: &[u8]) -> Self {
        if !stale {
            Self::Fresh
        } else if peers.is_empty() && announce.event != Event::Stopped {
            Self::StaleEmpty
        } else {
            Self::Stale
        }
    }
}

/// Why a reply has its interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntervalReason {
    Normal,
    Emergency,
    Stale,
    Retry,
}

impl IntervalReason {
    /// Returns the name in spans and lookups.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Emergency => "emergency",
            Self::Stale => "stale",
            Self::Retry => "retry",
        }
    }

    /// Returns a clause that explains the reason to an operator.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Normal => "announce.interval applies",
            Self::Emergency => "emergency mode is on, so emergency.interval applies",
            Self::Stale => "no holder was reachable, so the client should rely on its peers for longer",
            Self::Retry => "the client is left without peers, so it should ask again soon",
        }
    }
}

/// Announce intervals before jitter, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct AnnounceIntervals {
    pub(super) normal: u32,
    /// Twice `normal`, capped so that clients accept it and the peer does not expire before its next announce, even if
    /// that fails once.
    pub(super) stale: u32,
    /// The reason for `normal`.
    basis: IntervalReason,
}

impl AnnounceIntervals {
    pub(super) fn new(normal: u32, min_interval: u32, peer_ttl: u16) -> Self {
        let max_with_jitter = u32::from(peer_ttl).saturating_sub(min_interval + GRACE_PERIOD);
        let max = max_with_jitter * JITTER_DIVISOR / (JITTER_DIVISOR + 1);
        let stale = (normal * 2).min(max).min(MAX_INTERVAL).max(normal);
        Self { normal, stale, basis: IntervalReason::Normal }
    }

    /// For a protocol without stale replies.
    pub(super) fn fixed(normal: u32) -> Self {
        Self { normal, stale: normal, basis: IntervalReason::Normal }
    }

    pub(super) fn in_emergency(self) -> Self {
        Self { basis: IntervalReason::Emergency, ..self }
    }

    /// Returns why [`Self::choose`] returns what it does.
    pub fn reason(self, freshness: Freshness) -> IntervalReason {
        match freshness {
            Freshness::Fresh => self.basis,
            Freshness::Stale => IntervalReason::Stale,
            Freshness::StaleEmpty => IntervalReason::Retry,
        }
    }

    /// Like [`Self::choose`], and records the interval if the announce is traced.
    #[inline]
    pub(crate) fn choose_traced(self, freshness: Freshness, random: u32, trace: &mut TraceSlot) -> u32 {
        let interval = self.choose(freshness, random);
        if let Some(trace) = trace.get() {
            trace.root().set_once(key::INTERVAL, i64::from(interval));
            trace.root().set_once(key::INTERVAL_REASON, self.reason(freshness).label());
        }
        interval
    }

    /// Returns the interval for one reply, in seconds. `random` must be uniform over all of `u32`.
    ///
    /// Jitter of ±10 % spreads out clients that started together (trap 27), and of ±25 % those that retry after an
    /// outage. It never takes an interval out of the range that clients and tracker lists accept.
    #[inline]
    pub fn choose(self, freshness: Freshness, random: u32) -> u32 {
        let (interval, spread) = match freshness {
            Freshness::Fresh => (self.normal, self.normal / JITTER_DIVISOR),
            Freshness::Stale => (self.stale, self.stale / JITTER_DIVISOR),
            Freshness::StaleEmpty => {
                let retry = (self.normal / RETRY_DIVISOR).max(MIN_RETRY_INTERVAL).min(self.normal.div_ceil(2));
                (retry, retry / RETRY_JITTER_DIVISOR)
            }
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
            let intervals = AnnounceIntervals::new(normal, normal / 2, 14_400);
            assert_eq!([0, u32::MAX].map(|random| intervals.choose(Freshness::Fresh, random)), range, "{normal}");
        }
    }

    #[test]
    fn empty_stale_reply_has_short_interval() {
        for (normal, range) in [(1800, [90, 150]), (3600, [180, 300]), (300, [23, 37]), (8, [3, 5]), (1, [1, 1])] {
            let intervals = AnnounceIntervals::new(normal, normal / 2, 7200);
            assert_eq!([0, u32::MAX].map(|random| intervals.choose(Freshness::StaleEmpty, random)), range, "{normal}");
        }
    }
}
