//! Reads the counters of the node once a second to compute its load, at no cost to requests.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::context::Context;
use super::load::{ObjectiveCounts, Reading};
use crate::frontend::{http, udp};
use crate::net::kernel_queue;
use tidings_common::telemetry::histogram::{BOUNDS_MICROS, Spread};
use tidings_common::telemetry::trace::Transport;
use tidings_protocol::{Family, Source};

/// How often the counters are read.
const EVERY: Duration = Duration::from_secs(1);
/// One in this many readings also counts the events of the objectives.
const OBJECTIVES_EVERY: u64 = 10;

/// Measures the load of a node until the node is gone.
pub async fn measure(context: Weak<Context>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for reading in 0u64.. {
        ticks.tick().await;
        let Some(context) = context.upgrade() else { return };
        context.load.add(read(&context));
        if reading.is_multiple_of(OBJECTIVES_EVERY) {
            context.load.add_objectives(read_objectives(&context));
        }
    }
}

fn read(context: &Context) -> Reading {
    let mut reading = Reading { uptime: context.clock.uptime(), ..Reading::default() };
    for source in Source::ALL {
        let spread = answered(context, source);
        reading.stale += if source == Source::Stale { spread.count } else { 0 };
        reading.announces += spread;
    }
    reading.errors = unanswered(context);
    reading.shed = context.router.owners().shed.load(Relaxed);
    reading
}

/// What the rules for Prometheus count, see `slo::objectives`.
fn read_objectives(context: &Context) -> ObjectiveCounts {
    let slo = &context.settings.slo;
    let dropped = kernel_queue::read(&context.addrs.udp).map_or(0, |queues| queues.dropped)
        + context.outboxes.iter().map(|outbox| outbox.dropped()).sum::<u64>();
    let lost = unanswered(context) + dropped;
    let answers: u64 = Source::ALL.into_iter().map(|source| answered(context, source).count).sum();
    let http = &context.http.metrics;
    let bad_proxy: u64 =
        http::Action::ALL.into_iter().map(|action| http.requests(action, http::Outcome::BadProxy)).sum();
    let stale = context.router.cluster().map_or(0, |cluster| cluster.stale.served.load(Relaxed));
    let wrong = bad_proxy + stale + http.connection_panics.load(Relaxed);
    let late = |sources: &[Source], millis: u32| {
        let bound = BOUNDS_MICROS.partition_point(|bound| *bound < u64::from(millis) * 1000);
        let mut spread = Spread::default();
        sources.iter().for_each(|source| spread += answered(context, *source));
        [spread.count - spread.up_to.get(bound).copied().unwrap_or(spread.count), spread.count]
    };
    [
        [lost, answers + lost],
        [wrong, answers + bad_proxy],
        late(&[Source::Owner, Source::Replica], slo.latency_region),
        late(&[Source::RemoteRegion], slo.latency_cross_region),
    ]
}

/// Announces of this node's clients that were answered from a source, and how soon.
fn answered(context: &Context, source: Source) -> Spread {
    let mut sum = Spread::default();
    for transport in [Transport::Udp, Transport::Http] {
        for family in [Family::V4, Family::V6] {
            sum += context.answers.durations(transport, family, source).spread();
        }
    }
    sum
}

/// Requests of clients that the node should have answered and did not.
fn unanswered(context: &Context) -> u64 {
    let udp = |outcome| context.udp.metrics.iter().map(|counts| counts.get(outcome)).sum::<u64>();
    let http =
        |outcome| http::Action::ALL.map(|action| context.http.metrics.requests(action, outcome)).iter().sum::<u64>();
    let late_at_owners: u64 = context.answers.late.iter().map(|late| late.load(Relaxed)).sum();
    let late = udp(udp::Outcome::Late) + http(http::Outcome::Late) + late_at_owners;
    udp(udp::Outcome::Shed) + http(http::Outcome::Unavailable) + late
}
