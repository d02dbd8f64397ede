//! The head samplers, and the rate limiter for tail sampling.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_common::clock::Uptime;

/// Samples requests by counting down a random gap, so an unsampled request costs one subtraction.
#[derive(Debug)]
pub struct Countdown {
    /// Requests to skip before the next sample.
    left: u64,
    ratio: f64,
    random: fn() -> u64,
}

impl Countdown {
    /// Samples each request with probability `ratio`. `random` must be uniform over `u64`.
    pub fn new(ratio: f64, random: fn() -> u64) -> Self {
        let mut it = Self { left: 0, ratio, random };
        it.left = it.skip();
        it
    }

    /// Starts over if the ratio has changed.
    #[inline]
    pub fn set_ratio(&mut self, ratio: f64) {
        if ratio != self.ratio {
            *self = Self::new(ratio, self.random);
        }
    }

    /// Counts a request and returns whether it is sampled.
    #[inline]
    pub fn hit(&mut self) -> bool {
        if self.left > 0 {
            self.left -= 1;
            return false;
        }
        self.left = self.skip();
        self.ratio > 0.0
    }

    /// Draws the next gap from a geometric distribution.
    fn skip(&self) -> u64 {
        if self.ratio <= 0.0 {
            return u64::MAX;
        }
        if self.ratio >= 1.0 {
            return 0;
        }
        // Uniform in (0, 1].
        let uniform = (((self.random)() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        (uniform.ln() / (-self.ratio).ln_1p()) as u64
    }
}

/// Samples the first request and then one per [`Self::INTERVAL`], like the lower bound of Jaeger's guaranteed-throughput
/// sampler. A ratio that suits a busy node would trace next to nothing on a quiet one.
#[derive(Debug)]
pub(super) struct LowerBound {
    /// The uptime from which the next request is sampled, in seconds.
    due: AtomicU64,
}

impl LowerBound {
    const INTERVAL: Duration = Duration::from_secs(10);

    pub(super) fn new(is_enabled: bool) -> Self {
        Self { due: AtomicU64::new(if is_enabled { 0 } else { u64::MAX }) }
    }

    pub(super) fn set(&self, is_enabled: bool) {
        self.due.store(Self::new(is_enabled).due.into_inner(), Relaxed);
    }

    #[inline]
    pub(super) fn is_due(&self, uptime: Uptime) -> bool {
        uptime.as_secs() >= self.due.load(Relaxed)
    }

    /// Returns whether a request at `uptime` is sampled, and if so starts the next interval.
    pub(super) fn take(&self, uptime: Uptime) -> bool {
        let next = |due| (uptime.as_secs() >= due).then(|| (uptime + Self::INTERVAL).as_secs());
        self.due.fetch_update(Relaxed, Relaxed, next).is_ok()
    }
}

/// A fixed-window rate limiter.
#[derive(Debug)]
pub struct Limiter {
    per_second: u32,
    /// The current second in the upper 32 bits, and the permits used in the lower 32.
    now: AtomicU64,
}

impl Limiter {
    pub fn new(per_second: u32) -> Self {
        Self { per_second, now: AtomicU64::new(0) }
    }

    /// Takes a permit, if one is left in the current second.
    pub fn allow(&self, uptime: Uptime) -> bool {
        let second = (uptime.as_secs() & u64::from(u32::MAX)) << 32;
        let next = |now: u64| {
            // Threads read the clock at different times, and an older reading must not open a new window.
            let state = now.max(second);
            (state & u64::from(u32::MAX) < u64::from(self.per_second)).then_some(state + 1)
        };
        self.now.fetch_update(Relaxed, Relaxed, next).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_at_the_configured_ratio() {
        for ratio in [1e-3, 0.01, 0.5] {
            let mut countdown = Countdown::new(ratio, rand::random);
            let requests = (2_000.0 / ratio) as usize;
            let hits = (0..requests).filter(|_| countdown.hit()).count();
            assert!((1_700..2_300).contains(&hits), "{hits} of {requests} at {ratio}");
        }
    }

    #[test]
    fn all_and_none_are_exact() {
        let mut all = Countdown::new(1.0, || unreachable!("no random number is needed"));
        assert!((0..1000).all(|_| all.hit()));
        let mut none = Countdown::new(0.0, || unreachable!());
        assert!(!(0..1000).any(|_| none.hit()));
    }

    #[test]
    fn handles_extreme_random_values() {
        let mut soon = Countdown::new(0.01, || u64::MAX);
        assert!(soon.hit());
        let mut late = Countdown::new(0.01, || 0);
        assert_eq!((0..10_000).position(|_| late.hit()), Some(3655));
    }

    #[test]
    fn lower_bound_samples_the_first_request_and_six_a_minute() {
        let sampled = |bound: LowerBound| (3..60).filter(|at| bound.take(Uptime::from_secs(*at))).collect::<Vec<_>>();
        assert_eq!(sampled(LowerBound::new(true)), [3, 13, 23, 33, 43, 53]);
        assert!(sampled(LowerBound::new(false)).is_empty());
    }

    #[test]
    fn limiter_resets_each_second() {
        let limiter = Limiter::new(3);
        let passed = |at| (0..10).filter(|_| limiter.allow(Uptime::from_millis(at))).count();
        assert_eq!([passed(900), passed(999), passed(1000), passed(5500)], [3, 0, 3, 3]);
        assert!(!Limiter::new(0).allow(Uptime::ZERO));
    }
}
