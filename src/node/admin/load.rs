//! Recent request rates, latencies and SLO counts, and their history.
//!
//! They are computed from periodic readings of the node's counters, so they add no cost to requests.

use std::collections::VecDeque;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_api::{HISTORY_POINTS, HISTORY_STEP_SECONDS, HistoryPoint, MemberState};
use tidings_protocol::{Family, Source};
use tidings_telemetry::histogram::{BOUNDS_MICROS, HistogramSnapshot};
use tidings_telemetry::trace::Transport;
use tidings_tracker::frontend::{http, udp};
use tidings_tracker::net::kernel_queue;
use tokio::time::{MissedTickBehavior, interval};

use super::context::Context;

const READING_INTERVAL: Duration = Duration::from_secs(1);
/// SLO events are counted on every tenth reading.
const OBJECTIVES_STRIDE: u64 = 10;

/// A five-second window, at one reading per second.
const MAX_READINGS: usize = 6;

/// A ten-minute window, at one reading every ten seconds.
const MAX_OBJECTIVE_READINGS: usize = 61;

/// Sliding windows over the node's counters, filled by [`measure`].
#[derive(Debug, Default)]
pub struct LoadMeter {
    readings: Mutex<VecDeque<Reading>>,
    objectives: Mutex<VecDeque<ObjectiveCounts>>,
    history: Mutex<History>,
}

/// Points are aligned to the wall clock, so that those of different nodes can be combined.
#[derive(Debug, Default)]
struct History {
    points: VecDeque<HistoryPoint>,
    /// The first reading of the current step, and the step's start in Unix seconds.
    first: Option<(Reading, u64)>,
    /// Maximum within the current step.
    lag_seconds: Option<f64>,
}

impl History {
    fn add(&mut self, reading: Reading, unix_seconds: u64) {
        self.lag_seconds = self.lag_seconds.into_iter().chain(reading.lag_seconds).reduce(f64::max);
        let step = unix_seconds - unix_seconds % HISTORY_STEP_SECONDS;
        let (first, start) = *self.first.get_or_insert((reading, step));
        if step == start || reading.uptime <= first.uptime {
            return;
        }
        let load = reading.since(&first);
        let point = HistoryPoint {
            time_unix_seconds: step,
            announces_per_second: load.announces,
            errors_per_second: load.errors,
            p99_millis: load.p99.map(|p99| p99.as_secs_f64() * 1e3),
            lag_seconds: self.lag_seconds.take(),
            failover: reading.failovers > first.failovers,
        };
        // If the clock was set back, the times would otherwise occur twice.
        self.points.retain(|point| point.time_unix_seconds < step);
        push(&mut self.points, point, HISTORY_POINTS);
        self.first = Some((reading, step));
    }
}

/// Cumulative `[bad, total]` event counts, in the order of [`objectives`](tidings_telemetry::slo::objectives).
pub(super) type ObjectiveCounts = [[u64; 2]; 4];

/// Cumulative counters at one instant.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    pub uptime: Duration,
    /// Announces served to this node's clients, from any source.
    pub announces: HistogramSnapshot,
    /// Announces served from the stale cache.
    pub stale: u64,
    /// Valid client requests that the node failed to serve.
    pub errors: u64,
    /// Errors caused by a full owner queue.
    pub shed: u64,
    /// Partitions taken over from failed owners.
    pub failovers: u64,
    /// Not a counter: the current maximum towards any live node.
    pub lag_seconds: Option<f64>,
}

/// Per-second rates and latency quantiles over the window.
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
    fn add(&self, reading: Reading) {
        push(&mut self.readings.lock(), reading, MAX_READINGS);
    }

    fn add_objectives(&self, counts: ObjectiveCounts) {
        push(&mut self.objectives.lock(), counts, MAX_OBJECTIVE_READINGS);
    }

    /// Returns the points of the last hour, oldest first.
    pub(super) fn history(&self) -> Vec<HistoryPoint> {
        self.history.lock().points.iter().copied().collect()
    }

    /// Returns the event counts of the last ten minutes, or zeros until there are two readings.
    pub(super) fn objectives(&self) -> ObjectiveCounts {
        let last = self.objectives.lock();
        let (Some(first), Some(last)) = (last.front(), last.back()) else { return ObjectiveCounts::default() };
        std::array::from_fn(|slo| std::array::from_fn(|at| last[slo][at].saturating_sub(first[slo][at])))
    }

    /// Returns the load of the last five seconds, or zeros until there are two readings.
    pub(super) fn load(&self) -> Load {
        let last = self.readings.lock();
        match (last.front(), last.back()) {
            (Some(first), Some(last)) if last.uptime > first.uptime => last.since(first),
            _ => Load::default(),
        }
    }
}

fn push<T>(readings: &mut VecDeque<T>, reading: T, max: usize) {
    if readings.len() >= max {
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

/// Feeds the node's `LoadMeter` until the context is dropped.
pub async fn measure(context: Weak<Context>) {
    let mut ticks = interval(READING_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for reading in 0u64.. {
        ticks.tick().await;
        let Some(context) = context.upgrade() else { return };
        let counters = read(&context);
        context.load.add(counters);
        context.load.history.lock().add(counters, context.clock.now().wall_millis / 1000);
        if reading.is_multiple_of(OBJECTIVES_STRIDE) {
            context.load.add_objectives(read_objectives(&context));
        }
    }
}

fn read(context: &Context) -> Reading {
    let mut reading = Reading { uptime: context.clock.uptime(), ..Reading::default() };
    for source in Source::ALL {
        let snapshot = served(context, source);
        reading.stale += if source == Source::Stale { snapshot.count } else { 0 };
        reading.announces += snapshot;
    }
    reading.errors = failed_requests(context);
    reading.shed = context.router.owners().shed.load(Relaxed);
    if let Some(cluster) = &context.cluster {
        reading.failovers = cluster.status.failovers.load(Relaxed);
        let status = cluster.status.now.load();
        let live = status.members.iter().filter(|member| member.state == MemberState::Up);
        reading.lag_seconds = live.filter_map(|member| member.lag_seconds).reduce(f64::max);
    }
    reading
}

/// Must count the same events as the Prometheus rules in `slo::objectives`.
fn read_objectives(context: &Context) -> ObjectiveCounts {
    let slo = &context.settings.slo;
    let dropped = kernel_queue::read(&context.addrs.udp).map_or(0, |queues| queues.dropped)
        + context.outboxes.iter().map(|outbox| outbox.dropped()).sum::<u64>();
    let lost = failed_requests(context) + dropped;
    let responses: u64 = Source::ALL.into_iter().map(|source| served(context, source).count).sum();
    let http = &context.http.metrics;
    let bad_proxy: u64 =
        http::HttpAction::ALL.into_iter().map(|action| http.requests(action, http::HttpOutcome::BadProxy)).sum();
    let stale = context.router.cluster().map_or(0, |cluster| cluster.stale.served.load(Relaxed));
    let wrong = bad_proxy + stale + http.connection_panics.load(Relaxed);
    let late = |sources: &[Source], threshold: std::time::Duration| {
        let bound = BOUNDS_MICROS.partition_point(|bound| u128::from(*bound) < threshold.as_micros());
        let mut snapshot = HistogramSnapshot::default();
        sources.iter().for_each(|source| snapshot += served(context, *source));
        [snapshot.count - snapshot.up_to.get(bound).copied().unwrap_or(snapshot.count), snapshot.count]
    };
    [
        [lost, responses + lost],
        [wrong, responses + bad_proxy],
        late(&[Source::Owner, Source::Replica], slo.region_latency_threshold),
        late(&[Source::RemoteRegion], slo.cross_region_latency_threshold),
    ]
}

/// Returns the latency histogram of client announces served from `source`.
fn served(context: &Context, source: Source) -> HistogramSnapshot {
    let mut sum = HistogramSnapshot::default();
    for transport in [Transport::Udp, Transport::Http] {
        for family in [Family::V4, Family::V6] {
            sum += context.announce_metrics.durations(transport, family, source).snapshot();
        }
    }
    sum
}

/// Counts valid client requests that the node failed to serve.
fn failed_requests(context: &Context) -> u64 {
    let udp = |outcome| context.udp.metrics.iter().map(|counts| counts.get(outcome)).sum::<u64>();
    let http = |outcome| {
        http::HttpAction::ALL.map(|action| context.http.metrics.requests(action, outcome)).iter().sum::<u64>()
    };
    let late_at_owners: u64 = context.announce_metrics.late.iter().map(|late| late.load(Relaxed)).sum();
    let late = udp(udp::UdpOutcome::Late) + http(http::HttpOutcome::Late) + late_at_owners;
    udp(udp::UdpOutcome::Shed) + http(http::HttpOutcome::Unavailable) + late
}

#[cfg(test)]
mod tests {
    use tidings_telemetry::histogram::Histogram;

    use super::*;

    #[test]
    fn load_covers_last_five_seconds() {
        let (meter, announces) = (LoadMeter::default(), Histogram::default());
        assert_eq!(meter.load(), Load::default());
        for second in 0..20 {
            let slow = Duration::from_millis(if second < 10 { 800 } else { 2 });
            announces.record(slow, 100);
            let uptime = Duration::from_secs(second);
            meter.add(Reading { uptime, announces: announces.snapshot(), errors: second * 3, ..Reading::default() });
        }
        let load = meter.load();
        assert_eq!((load.announces, load.errors, load.stale, load.shed), (100.0, 3.0, 0.0, 0.0));
        assert!(load.p99.unwrap() < Duration::from_millis(3), "{load:?}");
        assert_eq!(meter.readings.lock().len(), MAX_READINGS);
    }

    #[test]
    fn history_covers_last_hour() {
        let mut history = History::default();
        let mut add = |second: u64, unix_seconds| {
            let lag_seconds = Some(if second == 3_995 { 9.0 } else { 0.5 });
            let (uptime, failovers) = (Duration::from_secs(second), u64::from(second >= 3_995));
            history.add(
                Reading { uptime, errors: second * 2, failovers, lag_seconds, ..Reading::default() },
                unix_seconds,
            );
            history.points.clone()
        };
        let points = (3..=4_000).map(|second| add(second, second)).last().unwrap();
        let [before, last] = [2, 1].map(|back| points[HISTORY_POINTS - back]);
        assert_eq!((points.len(), last.time_unix_seconds, last.errors_per_second), (HISTORY_POINTS, 4_000, 2.0));
        assert_eq!([before, last].map(|it| (it.lag_seconds, it.failover)), [(Some(0.5), false), (Some(9.0), true)]);
        assert!(add(4_001, 3_000).iter().is_sorted_by(|a, b| a.time_unix_seconds < b.time_unix_seconds));
    }

    #[test]
    fn objectives_cover_last_ten_minutes() {
        let meter = LoadMeter::default();
        assert_eq!(meter.objectives(), ObjectiveCounts::default());
        for reading in 0..100 {
            meter.add_objectives([[reading, 10 * reading], [0, reading], [0; 2], [5; 2]]);
        }
        assert_eq!(meter.objectives(), [[60, 600], [0, 60], [0; 2], [0; 2]]);
    }
}
