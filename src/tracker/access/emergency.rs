//! The announce interval and the peer TTL in force, and emergency mode, which sheds load by lengthening them and by
//! lowering the rate limits.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU16, AtomicU32, AtomicU64};
use std::time::Duration;

use tidings_common::clock::{Now, Uptime};
use tidings_config::{InForce, Settings};
use tidings_swarm::Intervals;

use super::interval::AnnounceIntervals;

/// Upper bound of `announce.peer_ttl`, in seconds.
const MAX_TTL: u32 = 32_000;
/// A peer is overdue once it is late by this fraction of its interval, which leaves room for the jitter of a tenth.
const OVERDUE_DIVISOR: u32 = 6;
/// Divisor of the `[rate_limit]` rates in emergency mode.
pub(super) const RATE_LIMIT_DIVISOR: u32 = 4;
/// Burst tolerance of the node-wide rate limit.
const BURST_TOLERANCE: Duration = Duration::from_millis(200);

/// Emergency mode state and the parameters that depend on it. Shared by all threads.
#[derive(Debug, Default)]
pub struct Emergency {
    /// Uptime at which emergency mode expires, in milliseconds; negative if it expired before startup.
    end: AtomicI64,
    /// Normal mode, then emergency mode, in seconds.
    intervals: [AtomicU32; 2],
    /// In seconds, before emergency mode extends it.
    peer_ttl: AtomicU16,
    /// The age in seconds up to which a peer may be following an interval that has changed since.
    former_interval: AtomicU16,
    /// GCRA emission interval of the node-wide rate limit, in nanoseconds; 0 if unlimited.
    cost: AtomicU64,
    /// GCRA theoretical arrival time, in nanoseconds of uptime.
    used: AtomicU64,
}

impl Emergency {
    /// Creates the state with emergency mode off.
    pub fn new(settings: &Settings) -> Self {
        let emergency = Self { end: AtomicI64::new(i64::MIN), ..Self::default() };
        let initial = settings.without_stored();
        emergency.set_retention(initial.announce.peer_ttl_secs(), 0);
        emergency.apply(&initial);
        emergency
    }

    /// Takes over the intervals and the node-wide rate limit.
    pub(super) fn apply(&self, InForce { announce, emergency, .. }: &InForce) {
        let [normal, longer] = &self.intervals;
        normal.store(announce.interval_secs(), Relaxed);
        longer.store(emergency.interval_secs().max(announce.interval_secs()), Relaxed);
        self.cost.store(1_000_000_000u64.checked_div(emergency.max_requests_per_second.into()).unwrap_or(0), Relaxed);
    }

    /// Sets the peer TTL, and the TTL that has suited an earlier interval which some peers may still have, in seconds.
    pub(crate) fn set_retention(&self, peer_ttl: u16, former_ttl: u16) {
        self.peer_ttl.store(peer_ttl, Relaxed);
        self.former_interval.store(former_ttl - former_ttl / 4, Relaxed);
    }

    /// Sets the expiry time, in milliseconds since the Unix epoch. It may be in the past.
    pub fn set_end(&self, end: u64, now: Now) {
        let end = millis(now.uptime).saturating_add_unsigned(end).saturating_sub_unsigned(now.wall_millis);
        self.end.store(end, Relaxed);
    }

    #[inline]
    pub fn is_on(&self, uptime: Uptime) -> bool {
        millis(uptime) < self.end.load(Relaxed)
    }

    /// Time until emergency mode expires; zero if it is off.
    pub fn remaining(&self, uptime: Uptime) -> Duration {
        let left = self.end.load(Relaxed).saturating_sub(millis(uptime));
        Duration::from_millis(left.try_into().unwrap_or(0))
    }

    /// The announce intervals in effect at `uptime`.
    #[inline]
    pub fn intervals(&self, uptime: Uptime) -> AnnounceIntervals {
        let [normal, longer] = &self.intervals;
        if self.is_on(uptime) {
            AnnounceIntervals::new(longer.load(Relaxed)).in_emergency()
        } else {
            AnnounceIntervals::new(normal.load(Relaxed))
        }
    }

    /// Returns the intervals for clients that normally announce every `seconds` instead of every `announce.interval`.
    /// Emergency mode lengthens them by the same factor, up to `emergency.interval`.
    pub fn scaled_intervals(&self, seconds: u32, uptime: Uptime) -> AnnounceIntervals {
        let current = self.intervals(uptime).normal;
        AnnounceIntervals::new((seconds * current / self.intervals[0].load(Relaxed)).min(current.max(seconds)))
    }

    /// Whether clients may have the long interval. They keep it until their next announce, so that lasts for one more
    /// TTL after emergency mode.
    fn has_effect(&self, uptime: Uptime) -> bool {
        millis(uptime) < self.end.load(Relaxed).saturating_add(i64::from(self.extended_ttl()) * 1000)
    }

    /// Extends the TTL by the added interval plus 10 % jitter. That must fit in three quarters of the TTL, because
    /// renewals in the first quarter are not replicated (`Record::renewal_due`).
    fn extended_ttl(&self) -> u16 {
        let [normal, longer] = self.intervals.each_ref().map(|interval| interval.load(Relaxed));
        let extra = (longer.saturating_sub(normal) * 11 * 4).div_ceil(10 * 3);
        (u32::from(self.peer_ttl.load(Relaxed)) + extra).min(MAX_TTL) as u16
    }

    /// Peer TTL in seconds. It is extended during emergency mode, and for one TTL after it.
    pub fn peer_ttl(&self, uptime: Uptime) -> u16 {
        if self.has_effect(uptime) { self.extended_ttl() } else { self.peer_ttl.load(Relaxed) }
    }

    /// Peer TTL in seconds, without the extension of emergency mode.
    pub(crate) fn normal_peer_ttl(&self) -> u16 {
        self.peer_ttl.load(Relaxed)
    }

    /// Returns the intervals by which a store interprets the age of a peer.
    pub(crate) fn peer_intervals(&self, uptime: Uptime) -> Intervals {
        let longest = self.intervals[usize::from(self.has_effect(uptime))].load(Relaxed);
        let overdue_after = (longest + longest.div_ceil(OVERDUE_DIVISOR)).min(MAX_TTL) as u16;
        Intervals {
            overdue_after: overdue_after.max(self.former_interval.load(Relaxed)),
            short: self.intervals(uptime).short() as u16,
        }
    }

    /// Divisor for the per-client rate limits.
    pub(super) fn rate_limit_divisor(&self, uptime: Uptime) -> u32 {
        if self.is_on(uptime) { RATE_LIMIT_DIVISOR } else { 1 }
    }

    /// Charges a request to the node-wide rate limit; `false` if the limit is exceeded.
    pub(super) fn admits(&self, uptime: Uptime) -> bool {
        let now = uptime.since_start().as_nanos() as u64;
        let cost = self.cost.load(Relaxed);
        let take = |used: u64| {
            let used = used.max(now) + cost;
            (used <= now + cost.max(BURST_TOLERANCE.as_nanos() as u64)).then_some(used)
        };
        cost == 0 || self.used.fetch_update(Relaxed, Relaxed, take).is_ok()
    }
}

fn millis(uptime: Uptime) -> i64 {
    uptime.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Process start time, in milliseconds since the Unix epoch.
    const START: u64 = 1_700_000_000_000;

    const fn at(second: u64) -> Uptime {
        Uptime::from_secs(second)
    }

    /// Sets the expiry to `end` at time `now`, both in seconds of uptime.
    fn end(emergency: &Emergency, end: i64, now: u64) {
        let now = Now { uptime: at(now), wall_millis: START + now * 1000 };
        emergency.set_end(START.saturating_add_signed(end * 1000), now);
    }

    #[test]
    fn extends_interval_and_peer_ttl() {
        let emergency = Emergency::new(&Settings::default());
        assert_eq!(
            (emergency.intervals(at(5)).normal, emergency.peer_ttl(at(5)), emergency.remaining(at(5))),
            (1800, 3600, Duration::ZERO)
        );
        end(&emergency, 100, 10);
        assert_eq!(
            (emergency.intervals(at(99)).normal, emergency.peer_ttl(at(99)), emergency.remaining(at(99))),
            (3600, 6240, Duration::from_secs(1))
        );
        assert_eq!((emergency.intervals(at(100)).normal, emergency.remaining(at(101))), (1800, Duration::ZERO));
        assert_eq!([6339, 6340].map(|second| emergency.peer_ttl(at(second))), [6240, 3600]);
    }

    #[test]
    fn extends_other_intervals_by_the_same_factor() {
        let emergency = Emergency::new(&Settings::default());
        end(&emergency, 100, 10);
        assert_eq!([99, 100].map(|second| emergency.scaled_intervals(120, at(second)).normal), [240, 120]);
    }

    #[test]
    fn extended_ttl_survives_restart() {
        let emergency = Emergency::new(&Settings::default());
        end(&emergency, -10, 0);
        assert!(!emergency.is_on(at(0)));
        assert_eq!([0, 6229, 6230].map(|second| emergency.peer_ttl(at(second))), [6240, 6240, 3600]);
    }

    #[test]
    fn peer_ttl_exceeds_every_interval() {
        let emergency = Emergency::new(&Settings::default());
        end(&emergency, 100, 0);
        // In emergency mode, and long after it.
        for uptime in [at(0), at(10_000)] {
            let normal = emergency.intervals(uptime).normal;
            let ttl = u32::from(emergency.peer_ttl(uptime));
            assert!(normal + normal / 10 <= ttl * 3 / 4, "replicas may lag by a quarter of the TTL");
        }
    }

    fn limited_to(rate: u32) -> Emergency {
        let mut settings = Settings::default();
        settings.set("emergency.max_requests_per_second", &rate.to_string()).unwrap();
        Emergency::new(&settings)
    }

    #[test]
    fn enforces_node_wide_rate_limit() {
        let emergency = limited_to(1000);
        // 4,000 a second for three seconds.
        let admitted =
            (0..12_000).filter(|quarter| emergency.admits(Uptime::ZERO + Duration::from_micros(250 * quarter))).count();
        assert!((3000..=3201).contains(&admitted), "{admitted}");
        let unlimited = Emergency::new(&Settings::default());
        assert!((0..10_000).all(|_| unlimited.admits(Uptime::ZERO)));
    }

    #[test]
    fn low_rates_admit_requests() {
        for rate in 1..=6 {
            let emergency = limited_to(rate);
            let admitted = (0..10_000).filter(|millis| emergency.admits(Uptime::from_millis(*millis))).count() as u32;
            assert!((10 * rate..=10 * rate + 1).contains(&admitted), "{admitted} in 10 s at {rate}/s");
        }
    }
}
