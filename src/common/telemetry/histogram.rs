//! A histogram of durations that many threads can record into.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The upper bounds of the buckets, in microseconds; the last bucket has none. 100 ms and 250 ms are exact bounds
/// because the service objectives use them.
pub const BOUNDS_MICROS: [u64; 13] =
    [250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];

pub(super) const BUCKETS: usize = BOUNDS_MICROS.len() + 1;

/// Each duration is counted in the first bucket whose bound it does not exceed.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    nanos: AtomicU64,
}

/// A snapshot of a [`Histogram`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Spread {
    /// Cumulative: durations up to each bound, including those of all earlier buckets.
    pub up_to: [u64; BOUNDS_MICROS.len()],
    /// Durations in total.
    pub count: u64,
    /// Their sum, in seconds.
    pub seconds: f64,
}

impl Histogram {
    pub fn record(&self, duration: Duration, times: u64) {
        self.buckets[bucket(duration)].fetch_add(times, Relaxed);
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        // Wraps after 584 years in total, as counters may.
        self.nanos.fetch_add(nanos.wrapping_mul(times), Relaxed);
    }

    /// A snapshot of all buckets.
    pub fn spread(&self) -> Spread {
        let mut spread = Spread { seconds: self.nanos.load(Relaxed) as f64 / 1e9, ..Spread::default() };
        for (at, bucket) in self.buckets.iter().enumerate() {
            spread.count += bucket.load(Relaxed);
            if let Some(up_to) = spread.up_to.get_mut(at) {
                *up_to = spread.count;
            }
        }
        spread
    }
}

/// The position of the bucket that a duration is in.
pub(super) fn bucket(duration: Duration) -> usize {
    let micros = duration.as_nanos().div_ceil(1000);
    BOUNDS_MICROS.partition_point(|bound| u128::from(*bound) < micros)
}

impl Spread {
    /// What was recorded after an earlier snapshot of the same histogram.
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            up_to: std::array::from_fn(|at| self.up_to[at].saturating_sub(earlier.up_to[at])),
            count: self.count.saturating_sub(earlier.count),
            seconds: (self.seconds - earlier.seconds).max(0.0),
        }
    }

    /// The duration that this share of all durations (from 0 to 1) does not exceed, interpolated within its bucket and at
    /// most the last bound. `None` if nothing was recorded.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        if self.count == 0 {
            return None;
        }
        let rank = (share * self.count as f64).max(1.0);
        let bucket = self.up_to.partition_point(|up_to| (*up_to as f64) < rank);
        let Some(upper) = BOUNDS_MICROS.get(bucket) else {
            return BOUNDS_MICROS.last().map(|it| Duration::from_micros(*it));
        };
        let before = |list: &[u64]| bucket.checked_sub(1).map_or(0, |at| list[at]) as f64;
        let (lower, less) = (before(&BOUNDS_MICROS), before(&self.up_to));
        let within = (rank - less) / (self.up_to[bucket] as f64 - less).max(1.0);
        Some(Duration::from_secs_f64((lower + (*upper as f64 - lower) * within.clamp(0.0, 1.0)) / 1e6))
    }
}

impl std::ops::AddAssign for Spread {
    fn add_assign(&mut self, other: Self) {
        self.up_to.iter_mut().zip(other.up_to).for_each(|(sum, more)| *sum += more);
        self.count += other.count;
        self.seconds += other.seconds;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_in_the_first_bucket_whose_bound_it_does_not_exceed() {
        let histogram = Histogram::default();
        histogram.record(Duration::from_millis(100), 2);
        histogram.record(Duration::from_millis(100) + Duration::from_nanos(1), 1);
        histogram.record(Duration::from_millis(250), 1);
        histogram.record(Duration::from_secs(3600), 1);
        let spread = histogram.spread();
        assert_eq!(spread.up_to[7..10], [0, 2, 4]);
        assert_eq!((spread.up_to[12], spread.count), (4, 5));
        assert!((spread.seconds - 3600.55).abs() < 1e-6, "{}", spread.seconds);
    }

    #[test]
    fn quantiles_lie_within_the_bucket_that_has_them() {
        let histogram = Histogram::default();
        assert_eq!(histogram.spread().quantile(0.5), None);
        histogram.record(Duration::from_millis(2), 90);
        histogram.record(Duration::from_millis(80), 9);
        let before = histogram.spread();
        histogram.record(Duration::from_secs(9), 1);
        let spread = histogram.spread();
        let millis = |share| spread.quantile(share).unwrap().as_secs_f64() * 1000.0;
        assert!((1.0..=2.5).contains(&millis(0.5)), "{}", millis(0.5));
        assert!((50.0..=100.0).contains(&millis(0.95)), "{}", millis(0.95));
        assert_eq!(millis(1.0), 2500.0);
        let later = spread.since(&before);
        assert_eq!((later.count, later.quantile(0.5)), (1, Some(Duration::from_millis(2500))));
        let mut twice = spread;
        twice += spread;
        assert_eq!((twice.count, twice.quantile(0.5)), (200, spread.quantile(0.5)));
    }

    #[test]
    fn bounds_are_ascending() {
        assert!(BOUNDS_MICROS.is_sorted_by(|a, b| a < b));
    }
}
