//! Cluster metrics. Labels contain node ids, so operators control their cardinality and clients cannot.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_api::MemberState;
use tidings_cluster::link::{ClassStatus, LinkState, LinkStatus};
use tidings_telemetry::exposition::Exposition;
use tidings_telemetry::metrics as metric;

use crate::context::{ClusterView, Context};
use crate::members;

pub(super) fn gather(out: &mut Exposition, context: &Context, cluster: &ClusterView) {
    manager(out, context, cluster);
    routing(out, context);
    links(out, cluster);
    gossip(out, context, cluster);
    let clocks = cluster.clocks.readings(context.clock.uptime());
    let skew = clocks.into_iter().map(|reading| ([reading.node.to_string()], reading.millis as f64 / 1000.0));
    out.by_label(&metric::CLOCK_SKEW, skew);
}

fn manager(out: &mut Exposition, context: &Context, cluster: &ClusterView) {
    let counts = &cluster.status;
    let now = cluster.status.now.load();
    let members = members::list(context);
    let in_state = |state: MemberState| members.iter().filter(|member| member.state == state).count() as f64;
    out.by_label(&metric::MEMBERS, MemberState::ALL.map(|state| ([state.as_str()], in_state(state))));
    let owned = now.members.iter().find(|member| member.id == context.settings.node.id).map_or(0, |me| me.owned);
    let roles = [("owned", owned), ("held", now.held), ("assigned", now.assigned)];
    out.by_label(&metric::PARTITIONS, roles.map(|(role, count)| ([role], count as f64)));
    out.single(&metric::UNDER_REPLICATED, now.under_replicated as f64);
    out.single(&metric::HANDOFFS_IN_PROGRESS, now.transfers.len() as f64);
    out.single(&metric::FAILOVERS, counts.failovers.load(Relaxed) as f64);
    let both = |handoff: &AtomicU64, repair: &AtomicU64| {
        [("handoff", handoff), ("repair", repair)].map(|(purpose, count)| ([purpose], count.load(Relaxed) as f64))
    };
    out.by_label(&metric::PULLS, both(&counts.pulls, &counts.comparisons));
    out.single(&metric::DIGEST_MISMATCHES, counts.digest_mismatches.load(Relaxed) as f64);
    out.single(&metric::DIGEST_REBUILDS, counts.digest_rebuilds.load(Relaxed) as f64);
    let merged = &context.router.owners().merged;
    let results = [("new", &merged.new), ("redundant", &merged.redundant)];
    out.by_label(&metric::MERGED_RECORDS, results.map(|(result, count)| ([result], count.load(Relaxed) as f64)));
    out.by_label(&metric::PULLED_RECORDS, both(&counts.pulled_records, &counts.repaired_records));
    out.by_label(&metric::PULLED_BYTES, both(&counts.pulled_bytes, &counts.repaired_bytes));
    let others = || now.members.iter().filter(|member| member.lag_seconds.is_some());
    let id = |id: &String| [id.clone()];
    out.by_label(&metric::REPLICATION_QUEUE, others().map(|it| (id(&it.id), it.queued_bytes as f64)));
    out.single(&metric::REPLICATION_QUEUE_LIMIT, context.settings.limits.max_hint_queue_size as f64);
    out.by_label(&metric::REPLICATION_LAG, others().map(|it| (id(&it.id), it.lag_seconds.unwrap_or_default())));
    out.by_label(&metric::REPLICATION_DELIVERED, others().map(|it| (id(&it.id), it.delivered_records as f64)));
    out.by_label(&metric::REPLICATION_DELIVERED_BYTES, others().map(|it| (id(&it.id), it.delivered_bytes as f64)));
    let dropped = others().map(|it| (id(&it.id), it.dropped_records as f64));
    let discarded = ([String::new()], counts.discarded_records.load(Relaxed) as f64);
    out.by_label(&metric::REPLICATION_DROPPED, dropped.chain([discarded]));
}

fn routing(out: &mut Exposition, context: &Context) {
    if let Some(cluster) = context.router.cluster() {
        let counts = &cluster.metrics;
        let ways = [
            ("region", &counts.forwarded),
            ("cross_region", &counts.forwarded_cross_region),
            ("retried", &counts.retried),
            ("no_holder", &counts.last_resort),
            ("served", &counts.served),
        ];
        out.by_label(&metric::ROUTED, ways.map(|(way, count)| ([way], count.load(Relaxed) as f64)));
        let hedges =
            [("won", &counts.hedges_won), ("lost", &counts.hedges_lost), ("throttled", &counts.hedges_throttled)];
        out.by_label(&metric::HEDGES, hedges.map(|(result, count)| ([result], count.load(Relaxed) as f64)));
        out.single(&metric::STALE_REPLIES, context.outcomes.cached_replies.load(Relaxed) as f64);
        out.single(&metric::RESIDENCY_VIOLATIONS, cluster.metrics.residency_violations.load(Relaxed) as f64);
    }
    if let Some(replication) = &context.replication {
        let to = [("region", &replication.records), ("cross_region", &replication.cross_region_records)];
        out.by_label(&metric::REPLICATED_RECORDS, to.map(|(to, count)| ([to], count.load(Relaxed) as f64)));
    }
}

fn links(out: &mut Exposition, cluster: &ClusterView) {
    let links = cluster.links.status();
    let id = |at: usize| [links[at].target.id.to_string()];
    let by_node =
        |value: fn(&LinkStatus) -> u64| links.iter().enumerate().map(move |(at, link)| (id(at), value(link) as f64));
    out.by_label(&metric::RPC_LINK_UP, by_node(|link| (link.state == LinkState::Up).into()));
    out.by_label(&metric::RPC_BREAKER_TRIPS, by_node(|link| link.breaker_opened));
    out.by_label(
        &metric::RPC_TIMEOUTS,
        by_node(|link| link.request.timeouts + link.bulk.timeouts + link.deltas.timeouts),
    );
    let classes = |link: &LinkStatus| [("request", link.request), ("bulk", link.bulk), ("deltas", link.deltas)];
    let by_class = |value: fn(&ClassStatus) -> f64| {
        links.iter().flat_map(move |link| {
            classes(link).map(|(class, status)| ([link.target.id.to_string(), class.into()], value(&status)))
        })
    };
    out.by_label(&metric::RPC_IN_FLIGHT, by_class(|class| class.in_flight as f64));
    out.by_label(&metric::RPC_QUEUE, by_class(|class| class.queued_bytes as f64));
    out.by_label(&metric::RPC_REJECTED, by_class(|class| class.rejected as f64));
    // All links have the same limits.
    let limits = |value: fn(&ClassStatus) -> f64| {
        links.iter().take(1).flat_map(move |link| classes(link).map(|(class, status)| ([class], value(&status))))
    };
    out.by_label(&metric::RPC_IN_FLIGHT_LIMIT, limits(|class| class.in_flight_limit as f64));
    out.by_label(&metric::RPC_QUEUE_LIMIT, limits(|class| class.queued_bytes_limit as f64));
    let bytes = links.iter().flat_map(|link| {
        let directions = [
            ("in", link.request.bytes_in + link.bulk.bytes_in + link.deltas.bytes_in),
            ("out", link.request.bytes_out + link.bulk.bytes_out + link.deltas.bytes_out),
        ];
        directions.map(|(direction, bytes)| ([link.target.id.to_string(), direction.into()], bytes as f64))
    });
    out.by_label(&metric::RPC_BYTES, bytes);
    let inbound = cluster.links.inbound();
    out.single(&metric::RPC_INBOUND, inbound.connections as f64);
    let reasons = [
        ("limit", inbound.over_limit),
        ("handshake", inbound.refused),
        ("slow", inbound.cut_off),
        ("malformed", inbound.broken),
    ];
    out.by_label(&metric::RPC_INBOUND_REJECTED, reasons.map(|(reason, count)| ([reason], count as f64)));
}

fn gossip(out: &mut Exposition, context: &Context, cluster: &ClusterView) {
    if let Some(expires) = &cluster.certificate_expires {
        out.single(&metric::CERTIFICATE_EXPIRY, expires.load(Relaxed) as f64);
    }
    if let Some(sealed) = &cluster.sealed {
        let counts = sealed.counts();
        let outcomes = [
            ("ok", counts.opened),
            ("malformed", counts.malformed),
            ("bad_key_or_cluster", counts.bad_key_or_cluster),
            ("too_old", counts.too_old),
            ("replayed", counts.replayed),
            ("own", counts.own),
            ("too_many_senders", counts.too_many_senders),
            ("late", counts.late),
        ];
        out.by_label(&metric::GOSSIP_DATAGRAMS, outcomes.map(|(outcome, count)| ([outcome], count as f64)));
    }
    if let Some(membership) = cluster.membership.upgrade() {
        let members = membership.members().borrow().clone();
        let others = || members.0.iter().filter(|member| member.id.as_str() != context.settings.node.id);
        let flag = |flag: bool| f64::from(u8::from(flag));
        out.by_label(&metric::NODE_ALIVE, others().map(|it| ([it.id.to_string()], flag(it.alive))));
        out.by_label(&metric::NODE_LEAVING, others().map(|it| ([it.id.to_string()], flag(it.leaving || it.stopping))));
        let status = membership.status();
        out.single(&metric::GOSSIP_RESTARTS, status.gossip_restarts as f64);
        out.single(&metric::PROCESS_PAUSES, status.pauses as f64);
    }
}
