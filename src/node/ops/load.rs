//! How busy the node is: what its counters gained over the last seconds.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use tidings_common::telemetry::histogram::Spread;

/// The readings that are kept, one a second: the first and the last are five seconds apart.
const READINGS: usize = 6;

/// The counts by objective that are kept, one every ten seconds: the first and the last are ten minutes apart.
const OBJECTIVE_READINGS: usize = 61;

/// The last readings.
#[derive(Debug, Default)]
pub struct LoadMeter {
    readings: Mutex<VecDeque<Reading>>,
    objectives: Mutex<VecDeque<ObjectiveCounts>>,
}

/// Bad events and all events since the start, in the order of [`objectives`](tidings_common::slo::objectives).
pub(super) type ObjectiveCounts = [[u64; 2]; 4];

/// The counters of the node at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub uptime: Duration,
    /// Announces of this node's clients that were answered, from whatever source.
    pub announces: Spread,
    /// Those of them that may be out of date.
    pub stale: u64,
    /// Requests of clients that the node should have answered and did not.
    pub errors: u64,
    /// Those of them for which an owner had no room.
    pub shed: u64,
}

/// The rates of the last seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Load {
    pub announces: f64,
    pub stale: f64,
    pub errors: f64,
    pub shed: f64,
    /// `None` without announces.
    pub p50: Option<Duration>,
    pub p99: Option<Duration>,
}

impl LoadMeter {
    pub(super) fn add(&self, reading: Reading) {
        push(&mut self.readings.lock(), reading, READINGS);
    }

    pub(super) fn add_objectives(&self, counts: ObjectiveCounts) {
        push(&mut self.objectives.lock(), counts, OBJECTIVE_READINGS);
    }

    /// Events of the last ten minutes. Zeros during the first seconds.
    pub(super) fn objectives(&self) -> ObjectiveCounts {
        let last = self.objectives.lock();
        let (Some(first), Some(last)) = (last.front(), last.back()) else { return ObjectiveCounts::default() };
        std::array::from_fn(|of| std::array::from_fn(|at| last[of][at].saturating_sub(first[of][at])))
    }

    /// Zeros during the first second.
    pub(super) fn load(&self) -> Load {
        let last = self.readings.lock();
        match (last.front(), last.back()) {
            (Some(first), Some(last)) if last.uptime > first.uptime => last.since(first),
            _ => Load::default(),
        }
    }
}

fn push<T>(readings: &mut VecDeque<T>, reading: T, most: usize) {
    if readings.len() >= most {
        readings.pop_front();
    }
    readings.push_back(reading);
}

impl Reading {
    fn since(&self, first: &Self) -> Load {
        let seconds = (self.uptime - first.uptime).as_secs_f64();
        let rate = |last: u64, first: u64| last.saturating_sub(first) as f64 / seconds;
        let announces = self.announces.since(&first.announces);
        Load {
            announces: rate(self.announces.count, first.announces.count),
            stale: rate(self.stale, first.stale),
            errors: rate(self.errors, first.errors),
            shed: rate(self.shed, first.shed),
            p50: announces.quantile(0.5),
            p99: announces.quantile(0.99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidings_common::telemetry::histogram::Histogram;

    #[test]
    fn the_load_is_that_of_the_last_seconds() {
        let (meter, announces) = (LoadMeter::default(), Histogram::default());
        assert_eq!(meter.load(), Load::default());
        for second in 0..20 {
            let slow = Duration::from_millis(if second < 10 { 800 } else { 2 });
            announces.record(slow, 100);
            let uptime = Duration::from_secs(second);
            meter.add(Reading { uptime, announces: announces.spread(), errors: second * 3, ..Reading::default() });
        }
        let load = meter.load();
        assert_eq!((load.announces, load.errors, load.stale, load.shed), (100.0, 3.0, 0.0, 0.0));
        assert!(load.p99.unwrap() < Duration::from_millis(3), "{load:?}");
        assert_eq!(meter.readings.lock().len(), READINGS);
    }

    #[test]
    fn objectives_are_those_of_the_last_minutes() {
        let meter = LoadMeter::default();
        assert_eq!(meter.objectives(), ObjectiveCounts::default());
        for reading in 0..100 {
            meter.add_objectives([[reading, 10 * reading], [0, reading], [0; 2], [5; 2]]);
        }
        assert_eq!(meter.objectives(), [[60, 600], [0, 60], [0; 2], [0; 2]]);
    }
}
