//! How long the pings of a link take.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

/// The last pings that count: a minute of them, at [`LinkLimits::ping`](super::LinkLimits::ping).
const PINGS: usize = 240;

/// The last pings of a link; `None` stands for one that was not answered, or for an attempt to connect that failed.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(Mutex<VecDeque<Option<Duration>>>);

/// What the last minute of pings shows.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RoundTrip {
    /// `None` if no ping was answered.
    pub p50: Option<Duration>,
    pub p95: Option<Duration>,
    /// The share of those that were not answered, from 0 to 1; `None` before the first.
    pub loss: Option<f64>,
}

impl RoundTrips {
    pub(super) fn add(&self, ping: Option<Duration>) {
        let mut last = self.0.lock();
        if last.len() >= PINGS {
            last.pop_front();
        }
        last.push_back(ping);
    }

    pub(super) fn summary(&self) -> RoundTrip {
        let last = self.0.lock().clone();
        let mut answered: Vec<Duration> = last.iter().flatten().copied().collect();
        answered.sort_unstable();
        let at = |share: f64| {
            let rank = (share * answered.len() as f64).ceil() as usize;
            answered.get(rank.saturating_sub(1)).copied()
        };
        let lost = last.len() - answered.len();
        let loss = (!last.is_empty()).then(|| lost as f64 / last.len() as f64);
        RoundTrip { p50: at(0.5), p95: at(0.95), loss }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_minute_counts() {
        let trips = RoundTrips::default();
        assert_eq!(trips.summary(), RoundTrip::default());
        (0..PINGS).for_each(|_| trips.add(None));
        assert_eq!(trips.summary(), RoundTrip { p50: None, p95: None, loss: Some(1.0) });
        (1..=180).for_each(|millis| trips.add(Some(Duration::from_millis(millis))));
        let RoundTrip { p50, p95, loss } = trips.summary();
        assert_eq!((p50, p95), (Some(Duration::from_millis(90)), Some(Duration::from_millis(171))));
        assert_eq!(loss, Some(0.25));
    }
}
