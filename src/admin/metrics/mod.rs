//! `/metrics`: collects the counters of all components without waiting on any, so a stuck owner cannot block a scrape.

mod cluster;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_api::{WorkerState, WorkerStatus};
use tidings_config::Limits;
use tidings_protocol::{Family, Source};
use tidings_swarm::Totals;
use tidings_telemetry::exposition::{Exposition, Format};
use tidings_telemetry::metrics as metric;
use tidings_telemetry::outcome::{Action, Outcome, Reason};
use tidings_telemetry::process::ProcessStats;
use tidings_telemetry::trace::Transport;
use tidings_tracker::frontend::http::HttpMetrics;
use tidings_tracker::net::kernel_queue;
use tidings_tracker::partition::OwnerHandle;
use tidings_tracker::partition::snapshot::SnapshotStatus;

use crate::context::Context;
use crate::health;

const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

pub(super) fn gather(context: &Context, format: Format) -> Exposition {
    let mut out = Exposition::new(format);
    out.by_label(&metric::BUILD_INFO, [([env!("CARGO_PKG_VERSION")], 1.0)]);
    let node = &context.settings.node;
    out.by_label(&metric::NODE_INFO, [([node.id.as_str(), node.region.as_str()], 1.0)]);
    let conditions = health::conditions(context);
    let labels = conditions.iter().map(|it| [it.name.as_str(), it.subject.as_str(), it.severity.as_str()]);
    out.by_label(&metric::CONDITION, labels.map(|labels| (labels, 1.0)));
    out.single(&metric::LOG_LINES_DROPPED, tidings_telemetry::log_output::dropped_lines() as f64);
    requests(&mut out, context);
    announce_durations(&mut out, context);
    kernel_queues(&mut out, context);
    let loops = context.event_loops.iter().map(|event_loop| ([event_loop.name.clone()], event_loop.lag.snapshot()));
    out.histograms(&metric::EVENT_LOOP_LAG, loops);
    out.single(&metric::ACTIVE_THREADS, context.router.owners().threads.load(Relaxed) as f64);
    http_connections(&mut out, &context.http.metrics, context.http.options.max_connections);
    swarms(&mut out, context);
    owners(&mut out, context);
    let stats = context.http.access.stats();
    let programs = stats.programs().into_iter();
    out.by_label(&metric::CLIENT_ANNOUNCES, programs.map(|(program, count)| ([program], count as f64)));
    let busiest = stats.busiest(context.clock.now(), 1).first().map_or(0.0, |client| client.requests_per_second);
    out.single(&metric::TOP_CLIENT, busiest);
    let emergency = context.http.access.emergency().is_on(context.clock.uptime());
    out.single(&metric::EMERGENCY, f64::from(u8::from(emergency)));
    workers(&mut out, &context.workers.status());
    if let Some(status) = &context.snapshots {
        snapshots(&mut out, status);
    }
    damaged_files(&mut out, context);
    if let Some(view) = &context.cluster {
        cluster::gather(&mut out, context, view);
    }
    for feature in context.features() {
        feature.metrics(&mut out);
    }
    let replayed = context.replayed.lock().by_result();
    out.by_label(&metric::REPLAYED_RECORDS, replayed.map(|(result, count)| ([result], count as f64)));
    if let Some((counts, limit)) = context.udp.traces.counts() {
        let outcomes = [("exported", &counts.exported), ("queue_full", &counts.queue_full), ("failed", &counts.failed)];
        let spans = outcomes.map(|(outcome, count)| ([outcome], count.load(Relaxed) as f64));
        out.by_label(&metric::TRACE_SPANS, spans);
        out.single(&metric::TRACE_QUEUE, counts.waiting.load(Relaxed) as f64);
        out.single(&metric::TRACE_QUEUE_LIMIT, limit as f64);
    }
    // `/proc` may be unavailable, which must not fail the scrape.
    if let Ok(stats) = ProcessStats::read() {
        process(&mut out, &stats);
    }
    out
}

fn damaged_files(out: &mut Exposition, context: &Context) {
    let counts = [
        ("tables", Some(context.tables.metadata.damage_count())),
        ("ledger", context.users.as_ref().map(|it| it.damaged_files())),
        ("snapshots", context.snapshots.as_ref().map(|status| status.damaged_files.load(Relaxed))),
    ];
    out.by_label(&metric::DAMAGED_FILES, counts.into_iter().filter_map(|(data, count)| Some(([data], count? as f64))));
}

/// Returns the transports that this node serves.
fn transports(context: &Context) -> impl Iterator<Item = Transport> {
    Transport::ALL.into_iter().filter(|it| *it != Transport::WebSocket || context.webtorrent.is_some())
}

fn requests(out: &mut Exposition, context: &Context) {
    let mut series = Vec::new();
    for transport in Transport::ALL {
        let is_served = transports(context).any(|served| served == transport);
        for family in FAMILIES {
            for action in Action::ALL {
                for reason in Reason::ALL {
                    let count = context.outcomes.requests(transport, family, action, reason);
                    if count > 0 || (is_served && is_always_exposed(transport, action, reason)) {
                        let outcome = reason.outcome().into_str();
                        series.push((
                            [transport.into_str(), family.label(), action.into_str(), outcome, reason.label()],
                            count as f64,
                        ));
                    }
                }
            }
        }
    }
    out.by_label(&metric::REQUESTS, series);
    let warnings = Reason::ALL.into_iter().filter(|reason| reason.is_warning());
    out.by_label(&metric::ANNOUNCE_WARNINGS, warnings.map(|it| ([it.label()], context.outcomes.warnings(it) as f64)));
    out.single(&metric::REQUESTS_SHED, context.router.owners().shed.load(Relaxed) as f64);
    out.single(&metric::UDP_REPLIES, context.outboxes.iter().map(|outbox| outbox.sent()).sum::<u64>() as f64);
}

/// Most combinations never occur. But `rate` misses the first step of a series, so those of the SLOs and
/// dashboards start at zero.
fn is_always_exposed(transport: Transport, action: Action, reason: Reason) -> bool {
    match reason {
        // These happen before a request is known, or after it has been counted.
        Reason::ReceiveQueueFull | Reason::SendDenied | Reason::SendUnroutable | Reason::SendFailed => {
            transport == Transport::Udp && action == Action::Other
        }
        Reason::AcceptFailed | Reason::ListenQueueFull | Reason::ConnectionLimit | Reason::Evicted => {
            transport == Transport::Http && action == Action::Other
        }
        Reason::TooManyHandshakes | Reason::NoCertificate => false,
        Reason::Malformed => action == Action::Other,
        Reason::Served => {
            matches!(action, Action::Announce | Action::Scrape)
                || (action == Action::Connect && transport == Transport::Udp)
        }
        Reason::Stale | Reason::BadProxy => action == Action::Announce,
        _ => action == Action::Announce && reason.outcome() == Outcome::Failed,
    }
}

fn announce_durations(out: &mut Exposition, context: &Context) {
    let durations = transports(context).flat_map(|transport| {
        FAMILIES.iter().flat_map(move |&family| {
            Source::ALL.map(move |source| {
                let labels = [transport.into_str(), family.label(), source.label()];
                let metrics = &context.outcomes;
                let snapshot = metrics.durations(transport, family, source).snapshot();
                (labels, snapshot, metrics.exemplars(transport, family, source))
            })
        })
    });
    out.histograms_with_exemplars(&metric::ANNOUNCE_DURATION, durations);
}

fn kernel_queues(out: &mut Exposition, context: &Context) {
    // `/proc` may be unavailable.
    if let Ok(queues) = kernel_queue::read(&context.addrs.udp) {
        out.single(&metric::UDP_RECEIVE_QUEUE, queues.bytes as f64);
        out.single(&metric::UDP_RECEIVE_QUEUE_LIMIT, context.udp_receive_bytes as f64);
    }
}

fn http_connections(out: &mut Exposition, counts: &HttpMetrics, limit: usize) {
    out.single(&metric::HTTP_CONNECTIONS_LIMIT, limit as f64);
    for (metric, count) in [
        (&metric::HTTP_CONNECTIONS, &counts.connections_open),
        (&metric::HTTP_CONNECTIONS_ACCEPTED, &counts.connections_accepted),
        (&metric::HTTP_CONNECTIONS_TIMED_OUT, &counts.connections_timed_out),
        (&metric::HTTP_CONNECTION_PANICS, &counts.connection_panics),
    ] {
        out.single(metric, count.load(Relaxed) as f64);
    }
}

fn swarms(out: &mut Exposition, context: &Context) {
    out.single(&metric::DOWNLOADS, context.router.downloads() as f64);
    out.single(&metric::DOWNLOADS_MISSED, context.tables.downloads.counter.missed() as f64);
    out.single(&metric::TORRENTS_WITHOUT_SEEDER, context.lost_seeders.load(Relaxed) as f64);
    let totals = totals(&context.router.owners().load());
    let by_family = FAMILIES.iter().map(|&family| (family.label(), totals[family as usize]));
    out.by_label(&metric::SWARMS, by_family.clone().map(|(family, totals)| ([family], totals.swarms as f64)));
    let peers = by_family.clone().flat_map(|(family, totals)| {
        [("leecher", totals.leechers), ("partial_seed", totals.partial_seeds), ("seeder", totals.seeders)]
            .map(|(role, count)| ([family, role], count as f64))
    });
    out.by_label(&metric::PEERS, peers);
    out.by_label(&metric::TOMBSTONES, by_family.map(|(family, totals)| ([family], totals.stopped as f64)));
    out.single(&metric::SWARMS_LIMIT, context.settings.limits.max_swarms as f64);
    out.single(&metric::PEERS_LIMIT, context.settings.limits.max_peers as f64);
    let reached = limits_reached(&totals, &context.settings.limits);
    let is_reached = |limit: &str| reached.iter().any(|reached| reached == limit);
    let limits = ["swarms", "peers"].map(|limit| ([limit], f64::from(u8::from(is_reached(limit)))));
    out.by_label(&metric::LIMIT_REACHED, limits);
}

fn owners(out: &mut Exposition, context: &Context) {
    let owners = context.router.owners().load();
    // One series per owner: a sum would drop when one owner restarts, which looks like a reset of all counters.
    let by_owner = |count: fn(&OwnerHandle) -> u64| {
        owners.iter().enumerate().map(move |(number, owner)| ([number.to_string()], count(owner) as f64))
    };
    out.by_label(&metric::RECORDS_EXPIRED, by_owner(|owner| both_families(owner).expired));
    out.by_label(&metric::PEERS_REJECTED, by_owner(|owner| both_families(owner).refused));
    out.by_label(&metric::HOST_PEERS_REJECTED, by_owner(|owner| both_families(owner).refused_hosts));
    out.single(&metric::OWNER_RESTARTS, context.router.owners().restarts.load(Relaxed) as f64);
    out.by_label(&metric::OWNER_IN_FLIGHT, by_owner(|owner| owner.status().in_flight.load(Relaxed) as u64));
    out.single(&metric::OWNER_IN_FLIGHT_LIMIT, context.settings.limits.max_in_flight as f64);
}

fn workers(out: &mut Exposition, workers: &[WorkerStatus]) {
    let by_name = |value: fn(&WorkerStatus) -> f64| workers.iter().map(move |worker| ([&worker.name], value(worker)));
    out.by_label(&metric::WORKER_UP, by_name(|worker| f64::from(worker.state == WorkerState::Running)));
    out.by_label(&metric::WORKER_FAILURES, by_name(|worker| worker.failures as f64));
}

fn snapshots(out: &mut Exposition, status: &SnapshotStatus) {
    let seconds = |millis: &AtomicU64| millis.load(Relaxed) as f64 / 1000.0;
    let count = |count: &AtomicU64| count.load(Relaxed) as f64;
    out.single(&metric::SNAPSHOT_TIMESTAMP, seconds(&status.last_millis));
    out.single(&metric::SNAPSHOT_DURATION, seconds(&status.last_duration_millis));
    out.single(&metric::SNAPSHOT_SIZE, count(&status.last_bytes));
    out.single(&metric::SNAPSHOT_RECORDS, count(&status.last_records));
    out.single(&metric::SNAPSHOT_ERRORS, count(&status.errors));
    out.single(&metric::SNAPSHOT_RESTORED_RECORDS, count(&status.restored_records));
    out.single(&metric::SNAPSHOT_CORRUPT_FILES, count(&status.corrupt_files));
    out.single(&metric::DATA_DISK_SIZE, count(&status.disk_bytes));
    out.single(&metric::DATA_DISK_AVAILABLE, count(&status.disk_available_bytes));
}

fn process(out: &mut Exposition, stats: &ProcessStats) {
    out.single(&metric::PROCESS_RESIDENT_MEMORY, stats.resident_bytes as f64);
    out.single(&metric::PROCESS_VIRTUAL_MEMORY, stats.virtual_bytes as f64);
    out.single(&metric::PROCESS_CPU, stats.cpu_seconds);
    out.single(&metric::PROCESS_OPEN_FDS, stats.open_fds as f64);
    if let Some(max) = stats.max_fds {
        out.single(&metric::PROCESS_MAX_FDS, max as f64);
    }
    out.single(&metric::PROCESS_START_TIME, stats.start_time_seconds);
}

/// Sums the totals from each owner's last tick, by address family.
pub(super) fn totals(owners: &[OwnerHandle]) -> [Totals; 2] {
    let mut totals = [Totals::default(); 2];
    for owner in owners {
        let last = *owner.status().totals.lock();
        for (sum, more) in totals.iter_mut().zip(last) {
            *sum += more;
        }
    }
    totals
}

/// Returns the capacity limits that the node has reached: `swarms`, `peers` or both.
///
/// 99 % counts as reached, because owners publish their totals right after expiry frees slots that refill at once.
pub(super) fn limits_reached(totals: &[Totals; 2], limits: &Limits) -> Vec<String> {
    let sum = |count: fn(&Totals) -> usize| totals.iter().map(count).sum::<usize>();
    let peers = sum(|totals| totals.leechers + totals.partial_seeds + totals.seeders + totals.stopped);
    let counts = [("swarms", sum(|totals| totals.swarms), limits.max_swarms), ("peers", peers, limits.max_peers)];
    let reached = counts.into_iter().filter(|&(_, count, limit)| count >= limit - limit / 100);
    reached.map(|(name, _, _)| name.to_owned()).collect()
}

/// Sums an owner's totals over both address families.
fn both_families(owner: &OwnerHandle) -> Totals {
    let [mut sum, v6] = *owner.status().totals.lock();
    sum += v6;
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_reached_at_99_percent() {
        let limits = Limits { max_swarms: 50, max_peers: 10_000, ..Limits::default() };
        let reached = |swarms, leechers, stopped| {
            let v6 = Totals { stopped, ..Totals::default() };
            limits_reached(&[Totals { swarms, leechers, ..Totals::default() }, v6], &limits)
        };
        assert!(reached(49, 9_000, 899).is_empty());
        assert_eq!(reached(50, 9_000, 900), ["swarms", "peers"]);
    }
}
