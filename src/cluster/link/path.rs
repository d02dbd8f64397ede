//! Round-trip time, liveness and health of the network path that all connections of a link share.
//!
//! A link is *distant* if even its lowest recent round trip takes 10 ms or more. Its timeouts then allow for losing a
//! packet twice. Within a region, a nearby link never becomes distant, so that an overloaded node still fails over
//! quickly.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_common::faults;
use tokio::time::Instant;

/// Number of samples kept: ten seconds of pings.
const SAMPLES: usize = 40;
/// A path's usual round trip is the shortest of this period and the one before, so a new route is usual within a day.
const USUAL_PERIOD: Duration = Duration::from_hours(12);
/// Samples are capped at this value, which bounds all timeouts.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);
/// Round trips added to timeouts on a distant path: one for the request, two for a tail loss probe (RFC 8985) and three
/// for a retransmission timeout (RFC 6298).
const TIMEOUT_ROUND_TRIPS: u32 = 6;
/// Linux waits for a round trip and at least this long before it retransmits (`TCP_RTO_MIN`).
const MIN_RTO: Duration = Duration::from_millis(200);

/// Samples from which a percentile is taken: minutes of pings, or a few seconds of requests.
const WINDOW: usize = 256;

/// What a new request can expect from a link. Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Replies arrive within the hedge delay.
    Prompt,
    /// A request is overdue, so a new one would wait behind it.
    Behind,
    /// The node has been persistently late.
    Suspected,
    /// There is no connection, or the circuit breaker is open.
    Unreachable,
}

/// Shared by the request connection, which measures it, and by whoever judges the node.
#[derive(Default)]
pub struct Promptness {
    /// Zero until it is set.
    hedge_delay_micros: AtomicU64,
    lateness_micros: AtomicU64,
    /// How long requests and pings have taken.
    pub reply_times: Samples,
    /// How late this node has run the timer for pings, which shows how slow it is itself. The delays stem from a busy CPU
    /// or from pauses of this node, and have nothing to do with the other one.
    pub local_delays: Samples,
    /// The longest of those delays since it was last taken.
    max_local_delay_micros: AtomicU64,
    /// Whether a request was overdue within about the last second, so that others may have gone to another node.
    pub was_behind: AtomicBool,
    pub(super) is_suspected: AtomicBool,
}

impl Promptness {
    pub(super) fn hedge_delay(&self) -> Option<Duration> {
        match self.hedge_delay_micros.load(Relaxed) {
            0 => None,
            micros => Some(Duration::from_micros(micros)),
        }
    }

    /// Sets the time after which later requests and pings are overdue.
    pub fn set_hedge_delay(&self, delay: Duration) {
        self.hedge_delay_micros.store(delay.as_micros() as u64, Relaxed);
    }

    pub(super) fn add_lateness(&self, lateness: Duration) {
        self.lateness_micros.fetch_add(lateness.as_micros() as u64, Relaxed);
    }

    /// Returns for how long a request or ping has been overdue since the last call.
    ///
    /// The time counts when a reply arrives. One long silence is therefore reported at once, and a dead node never.
    pub fn take_lateness(&self) -> Duration {
        Duration::from_micros(self.lateness_micros.swap(0, Relaxed))
    }

    pub(super) fn add_local_delay(&self, delay: Duration) {
        self.local_delays.add(delay);
        self.max_local_delay_micros.fetch_max(delay.as_micros() as u64, Relaxed);
    }

    /// Returns the longest time by which this node ran a ping timer late since the last call.
    pub fn take_max_local_delay(&self) -> Duration {
        Duration::from_micros(self.max_local_delay_micros.swap(0, Relaxed))
    }
}

/// The latest [`WINDOW`] measurements of a time.
#[derive(Default)]
pub struct Samples(Mutex<Window>);

#[derive(Default)]
struct Window {
    by_age: VecDeque<Duration>,
    /// The same samples. The percentile is read at every tick, which is more often than an idle link adds one.
    sorted: Vec<Duration>,
}

impl Samples {
    pub(super) fn add(&self, sample: Duration) {
        let Window { by_age, sorted } = &mut *self.0.lock();
        if by_age.len() == WINDOW
            && let Some(oldest) = by_age.pop_front()
        {
            sorted.remove(sorted.partition_point(|other| *other < oldest));
        }
        by_age.push_back(sample);
        sorted.insert(sorted.partition_point(|other| *other <= sample), sample);
    }

    /// Returns the third longest time, which is the 99th percentile of a full window. It is zero until there are three
    /// samples.
    pub fn p99(&self) -> Duration {
        self.0.lock().sorted.iter().nth_back(2).copied().unwrap_or_default()
    }
}

/// Written by the tasks of the connections. The estimates are read without locking.
pub(super) struct Path {
    pub(super) distant_round_trip: Duration,
    samples: Mutex<VecDeque<Duration>>,
    same_region: AtomicBool,
    /// The node is in this region and has been nearby. If it responds slowly now, it is overloaded and not distant.
    is_neighbour: AtomicBool,
    min_micros: AtomicU64,
    median_micros: AtomicU64,
    shortest: Mutex<Shortest>,
    received_at: Mutex<Instant>,
    pub(super) promptness: Promptness,
}

/// The shortest round trips of the last two [`USUAL_PERIOD`]s.
struct Shortest {
    period_began: Instant,
    current: Duration,
    previous: Duration,
}

impl Path {
    pub(super) fn new(distant_round_trip: Duration) -> Self {
        Self {
            distant_round_trip,
            samples: Mutex::default(),
            same_region: AtomicBool::new(false),
            is_neighbour: AtomicBool::new(false),
            min_micros: AtomicU64::new(0),
            median_micros: AtomicU64::new(0),
            shortest: Mutex::new(Shortest {
                period_began: Instant::now(),
                current: MAX_ROUND_TRIP,
                previous: MAX_ROUND_TRIP,
            }),
            received_at: Mutex::new(Instant::now()),
            promptness: Promptness::default(),
        }
    }

    pub(super) fn set_same_region(&self, same_region: bool) {
        self.same_region.store(same_region, Relaxed);
    }

    pub(super) fn add_sample(&self, round_trip: Duration) {
        self.is_neighbour.fetch_or(self.same_region.load(Relaxed) && round_trip < self.distant_round_trip, Relaxed);
        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(round_trip.min(MAX_ROUND_TRIP));
        let mut sorted = Vec::from(samples.clone());
        sorted.sort_unstable();
        self.min_micros.store(sorted[0].as_micros() as u64, Relaxed);
        self.median_micros.store(sorted[(sorted.len() - 1) / 2].as_micros() as u64, Relaxed);

        let mut shortest = self.shortest.lock();
        if shortest.period_began.elapsed() >= USUAL_PERIOD {
            *shortest = Shortest { period_began: Instant::now(), current: MAX_ROUND_TRIP, previous: shortest.current };
        }
        shortest.current = shortest.current.min(round_trip);
    }

    pub(super) fn usual_round_trip(&self) -> Duration {
        let shortest = self.shortest.lock();
        shortest.current.min(shortest.previous)
    }

    pub(super) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.min_micros.load(Relaxed))
    }

    pub(super) fn median_round_trip(&self) -> Duration {
        Duration::from_micros(self.median_micros.load(Relaxed))
    }

    pub(super) fn is_distant(&self) -> bool {
        !self.is_neighbour.load(Relaxed) && self.round_trip() >= self.distant_round_trip
    }

    /// The median follows queueing on a distant path. Nearby, slow pongs mean a slow node, which should fail over.
    pub(super) fn timeout(&self, base: Duration) -> Duration {
        if !self.is_distant() || faults::FIXED_TIMEOUTS.is_on() {
            return base;
        }
        let round_trip = self.median_round_trip();
        // On a shorter path, the minimum dominates each of the two retransmissions.
        let floor = round_trip * 4 + MIN_RTO * 2;
        base.saturating_add((round_trip * TIMEOUT_ROUND_TRIPS).max(floor))
    }

    pub(super) fn received(&self, now: Instant) {
        *self.received_at.lock() = now;
    }

    /// Returns the time since any connection received a byte.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        now.duration_since(*self.received_at.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overloaded_neighbour_stays_nearby() {
        let path = Path::new(Duration::from_millis(10));
        path.set_same_region(true);
        path.add_sample(Duration::from_millis(1));
        for _ in 0..2 * SAMPLES {
            path.add_sample(Duration::from_millis(300));
        }
        assert!(!path.is_distant());
    }

    #[tokio::test(start_paused = true)]
    async fn longer_round_trip_becomes_usual_only_after_hours() {
        let path = Path::new(Duration::from_millis(10));
        path.add_sample(Duration::from_millis(80));
        for hour in 1..=24 {
            assert_eq!(path.usual_round_trip().as_millis(), 80, "hour {hour}");
            tokio::time::advance(Duration::from_hours(1)).await;
            for _ in 0..SAMPLES {
                path.add_sample(Duration::from_millis(400));
            }
        }
        assert_eq!(path.usual_round_trip().as_millis(), 400);
    }

    #[test]
    fn timeout_follows_distance_and_ignores_pauses() {
        let timeout = |runs: &[(usize, u64)]| {
            let path = Path::new(Duration::from_millis(10));
            for &(count, millis) in runs {
                for _ in 0..count {
                    path.add_sample(Duration::from_millis(millis));
                }
            }
            path.timeout(Duration::from_millis(250)).as_millis()
        };
        assert_eq!(timeout(&[]), 250);
        assert_eq!(timeout(&[(1, 1), (30, 900)]), 250, "a slow neighbour");
        assert_eq!(timeout(&[(1, 400)]), 2_650);
        assert_eq!(timeout(&[(1, 120)]), 1_130, "the minimum retransmission timeout");
        assert_eq!(timeout(&[(30, 400), (10, 1_500)]), 2_650, "retransmissions");
        assert_eq!(timeout(&[(10, 100), (30, 400)]), 2_650, "queueing");
        assert_eq!(timeout(&[(40, 1), (40, 400)]), 2_650, "a new route");
        assert_eq!(timeout(&[(1, 60_000)]), 12_250);
    }
}
