//! `/api/v1/node`: this node's counts, limits and snapshots.

use std::sync::atomic::Ordering::Relaxed;

use axum::response::Response;
use tidings_api::{
    Addresses, ByFamily, LastSnapshot, LimitsReport, MemoryReport, NodeReport, OwnerReport, PeersByRole,
    SnapshotsReport,
};
use tidings_config::MAX_PEERS_PER_SWARM;
use tidings_swarm::Totals;
use tidings_telemetry::process::ProcessStats;
use tidings_tracker::partition::OwnerHandle;
use tidings_tracker::partition::snapshot::SnapshotStatus;

use crate::context::Context;
use crate::metrics;
use crate::response::ok;
use crate::state::SharedState;

/// Get this node's addresses, counts, limits and snapshot status.
#[utoipa::path(get, path = "/api/v1/node", responses((status = OK, body = NodeReport)))]
pub(super) async fn get_node(state: SharedState) -> Response {
    ok(&report(&state.context))
}

/// Uses the counts from each owner's last tick, so a stuck owner cannot block the report.
fn report(context: &Context) -> NodeReport {
    let Context { settings, addrs, router, .. } = context;
    let owners = router.owners().load();
    let totals = metrics::totals(&owners);
    let now = context.clock.now();
    NodeReport {
        id: settings.node.id.clone(),
        region: settings.node.region.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        uptime_seconds: now.uptime.as_secs(),
        addresses: Addresses {
            udp: addrs.udp.clone(),
            http: addrs.http.clone(),
            tls: context.http.tls.is_some(),
            admin: addrs.admin,
        },
        threads: context.threads,
        partitions: settings.cluster.partitions,
        swarms: by_family(totals, |totals| totals.swarms),
        peers: by_family(totals, peers_by_role),
        owners: owners.iter().enumerate().map(|(index, owner)| owner_report(index, owner)).collect(),
        owner_restarts: router.owners().restarts.load(Relaxed),
        limits: LimitsReport {
            max_swarms: settings.limits.max_swarms,
            max_peers: settings.limits.max_peers,
            max_peers_per_swarm: MAX_PEERS_PER_SWARM,
            max_peers_per_host: settings.limits.max_peers_per_host,
            max_swarm_peers_per_host: settings.limits.max_swarm_peers_per_host,
            max_in_flight_per_owner: settings.limits.max_in_flight,
            max_http_connections: settings.limits.max_http_connections,
        },
        snapshots: context.snapshots.as_deref().map(|status| snapshots_report(status, now.wall_millis)),
        memory: ProcessStats::read()
            .ok()
            .map(|stats| MemoryReport { resident_bytes: stats.resident_bytes, virtual_bytes: stats.virtual_bytes }),
    }
}

fn by_family<T>(totals: [Totals; 2], part: impl Fn(&Totals) -> T) -> ByFamily<T> {
    let [ipv4, ipv6] = totals.each_ref().map(part);
    ByFamily { ipv4, ipv6 }
}

fn peers_by_role(totals: &Totals) -> PeersByRole {
    let &Totals { leechers, partial_seeds, seeders, stopped, .. } = totals;
    PeersByRole { leechers, partial_seeds, seeders, stopped }
}

fn owner_report(index: usize, owner: &OwnerHandle) -> OwnerReport {
    let status = owner.status();
    let totals = *status.totals.lock();
    let sum = |count: fn(&Totals) -> u64| totals.iter().map(count).sum();
    OwnerReport {
        index,
        in_flight: status.in_flight.load(Relaxed),
        swarms: by_family(totals, |totals| totals.swarms),
        peers: by_family(totals, peers_by_role),
        peers_rejected: sum(|totals| totals.refused),
        host_peers_rejected: sum(|totals| totals.refused_hosts),
        records_expired: sum(|totals| totals.expired),
    }
}

fn snapshots_report(status: &SnapshotStatus, now_millis: u64) -> SnapshotsReport {
    let started = status.last_millis.load(Relaxed);
    SnapshotsReport {
        last: (started > 0).then(|| LastSnapshot {
            age_seconds: now_millis.saturating_sub(started) / 1000,
            duration_millis: status.last_duration_millis.load(Relaxed),
            bytes: status.last_bytes.load(Relaxed),
            records: status.last_records.load(Relaxed),
        }),
        errors: status.errors.load(Relaxed),
        restored_records: status.restored_records.load(Relaxed),
        corrupt_files: status.corrupt_files.load(Relaxed),
    }
}
