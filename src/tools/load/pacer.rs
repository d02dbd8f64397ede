//! Open-loop schedule: send times are independent of responses.

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand_distr::{Distribution, Exp1};

use crate::in_flight::Nanos;
use crate::spec::Arrivals;

/// A request sent this long after its scheduled time counts as late: the generator itself fell behind.
pub(crate) const LATE_THRESHOLD: Nanos = 1_000_000;

/// The send schedule of one worker.
pub(crate) struct Pacer {
    gap: f64,
    arrivals: Arrivals,
    next: f64,
    end: Nanos,
    rng: StdRng,
}

impl Pacer {
    /// Schedules `rate` requests per second from `start` to `end`.
    pub(crate) fn new(rate: f64, arrivals: Arrivals, start: Nanos, end: Nanos, seed: u64) -> Self {
        let mut pacer = Self { gap: 1e9 / rate, arrivals, next: start as f64, end, rng: StdRng::seed_from_u64(seed) };
        pacer.advance();
        pacer
    }

    fn advance(&mut self) {
        self.next += match self.arrivals {
            Arrivals::Constant => self.gap,
            Arrivals::Poisson => self.gap * <Exp1 as Distribution<f64>>::sample(&Exp1, &mut self.rng),
        };
    }

    /// Pops the next scheduled time if it has passed. Missed requests are never skipped and keep their original times.
    pub(crate) fn due(&mut self, now: Nanos) -> Option<Nanos> {
        let due = self.next()?;
        if due > now {
            return None;
        }
        self.advance();
        Some(due)
    }

    /// Shortens the schedule. Requests scheduled before `end` remain due.
    pub(crate) fn end_by(&mut self, end: Nanos) {
        self.end = self.end.min(end);
    }

    /// Peeks at the next scheduled time, or returns `None` at the end of the schedule.
    pub(crate) fn next(&self) -> Option<Nanos> {
        let next = self.next as Nanos;
        (next < self.end).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::*;
    use crate::in_flight::{InFlight, PendingRequest};

    const MS: Nanos = 1_000_000;

    fn all(arrivals: Arrivals, seed: u64) -> Vec<Nanos> {
        let mut pacer = Pacer::new(1000.0, arrivals, 5 * MS, 10_005 * MS, seed);
        std::iter::from_fn(|| pacer.due(Nanos::MAX)).collect()
    }

    #[test]
    fn arrivals_match_rate_and_duration() {
        let constant = all(Arrivals::Constant, 1);
        assert!((9_999..=10_000).contains(&constant.len()), "{}", constant.len());
        assert!(constant.windows(2).all(|pair| (pair[1] - pair[0]).abs_diff(MS) <= 1));
        let poisson = all(Arrivals::Poisson, 1);
        assert!((9_600..10_400).contains(&poisson.len()), "{}", poisson.len());
        assert!(poisson.is_sorted() && *poisson.last().unwrap() < 10_005 * MS);
        // A fraction 1 - 1/e of exponential intervals is shorter than the mean.
        let short = poisson.windows(2).filter(|pair| pair[1] - pair[0] < MS).count() as f64 / poisson.len() as f64;
        assert!((short - 0.632).abs() < 0.03, "{short}");
        assert_eq!(poisson, all(Arrivals::Poisson, 1));
        assert_ne!(poisson, all(Arrivals::Poisson, 2));
    }

    #[test]
    fn nothing_is_due_before_its_time() {
        let mut pacer = Pacer::new(1000.0, Arrivals::Constant, 0, 10 * MS, 1);
        assert_eq!((pacer.due(MS - 1), pacer.next()), (None, Some(MS)));
        assert_eq!((pacer.due(MS), pacer.due(MS)), (Some(MS), None));
        assert_eq!((pacer.due(4 * MS), pacer.due(4 * MS)), (Some(2 * MS), Some(3 * MS)), "must catch up");
    }

    /// Both sides stall for 1 s of a 10 s run, so 10 % of the requests wait 500 ms on average. Measuring from the
    /// actual send time would show only one slow response.
    #[test]
    fn avoids_coordinated_omission() {
        let mut pacer = Pacer::new(1000.0, Arrivals::Constant, 0, 10_000 * MS, 1);
        let mut in_flight = InFlight::new(64, 5_000 * MS);
        let mut latencies = Histogram::<u64>::new(3).unwrap();
        let mut now = 0;
        while now < 10_000 * MS {
            now += if now == 1_000 * MS { 1_000 * MS } else { MS / 2 };
            while let Some(scheduled) = pacer.due(now) {
                let id = in_flight.begin(PendingRequest { job: (), source: 0, scheduled, sent: now }).unwrap();
                let answered = now + MS;
                latencies.record(answered - in_flight.finish(id).unwrap().scheduled).unwrap();
            }
        }
        assert!(latencies.len() >= 9_999);
        assert!(latencies.value_at_quantile(0.89) <= 2 * MS);
        assert!((450 * MS..550 * MS).contains(&latencies.value_at_quantile(0.95)));
        assert!((990 * MS..1_010 * MS).contains(&latencies.max()));
    }
}
