//! Builds this node's [`NodeSummary`].

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_api::{
    AclName, LinkHealth, LinkSummary, Listeners, LoadSummary, MemberState, NodeSummary, ObjectiveSummary, RecentChange,
    UnservedRequests,
};
use tidings_cluster::link::{LinkState, LinkStatus};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::{process, slo};
use tidings_tracker::net::families;

use super::{clients, webtorrent};
use crate::context::{ClusterView, Context};
use crate::load::{LOAD_WINDOW, MINUTE};
use crate::setup::acl_change;
use crate::{health, metrics};

/// Maximum number of links in a summary. Further links are omitted.
const MAX_LINKS: usize = 1024;

pub(crate) fn local(context: &Context) -> NodeSummary {
    let load = context.load.load(LOAD_WINDOW);
    let totals = metrics::totals(&context.router.owners().load());
    let sum = |count: fn(&tidings_swarm::Totals) -> usize| totals.iter().map(count).sum::<usize>() as u64;
    let own = NodeSummary {
        version: env!("CARGO_PKG_VERSION").into(),
        uptime_seconds: context.clock.uptime().as_secs(),
        load: LoadSummary {
            announces_per_second: load.announces,
            errors_per_second: load.errors,
            refused_per_second: load.refused,
            stale_per_second: load.stale,
            p50_millis: load.p50.map(millis),
            p99_millis: load.p99.map(millis),
        },
        objectives: slo::objectives(&context.settings.slo)
            .iter()
            .zip(context.load.objectives())
            .map(|(objective, [bad, total])| ObjectiveSummary { slo: objective.id.into(), bad, total })
            .collect(),
        swarms: sum(|totals| totals.swarms),
        torrents: context.router.owners().load().iter().map(|it| it.status().torrents.load(Relaxed) as u64).sum(),
        seeders: sum(|totals| totals.seeders),
        downloads: context.router.downloads(),
        webtorrent: webtorrent::local(context),
        conditions: health::conditions(context),
        unserved: context.load.load(MINUTE).requests.unserved().into_iter().map(unserved).collect(),
        changes: changes(context),
        overridden: super::settings::all_overridden(context),
        programs: clients::programs(context),
        memory_bytes: process::resident_bytes(),
        listeners: Some(listeners(context)),
        pop: context.pop.lock().clone(),
        peers: sum(|totals| totals.leechers + totals.partial_seeds + totals.seeders),
        ..NodeSummary::default()
    };
    match &context.cluster {
        Some(view) => with_cluster(own, context, view),
        None => {
            let all = u64::from(context.settings.cluster.partitions);
            NodeSummary { owned: all, held: all, assigned: all, ..own }
        }
    }
}

fn changes(context: &Context) -> Vec<RecentChange> {
    let now = context.clock.now().wall_millis;
    let mut changes = context.setup.past.changes(now);
    for list in AclName::ALL {
        changes.extend(acl_change(list, &context.tables.acls.get(list).history(), now));
    }
    changes
}

fn unserved((reason, count): (Reason, u64)) -> UnservedRequests {
    UnservedRequests { outcome: reason.outcome().into_str().into(), reason: reason.label().into(), count }
}

fn listeners(context: &Context) -> Listeners {
    let Context { settings, addrs, .. } = context;
    let indirect = [
        ("announce.udp_proxy_listen", !addrs.udp_proxied.is_empty()),
        ("announce.http_socket", settings.announce.http_socket.is_some()),
        ("private.mtls_listen", addrs.mtls.is_some()),
    ];
    let wildcards = [SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))];
    Listeners {
        udp: addrs.udp.clone(),
        http: addrs.http.clone(),
        tls: context.http.tls.is_some(),
        webtorrent: settings.announce.webtorrent,
        indirect: indirect.into_iter().filter(|(_, is_open)| *is_open).map(|(setting, _)| setting.into()).collect(),
        trusted_proxies: settings.announce.trusted_proxies.clone(),
        only_known_torrents: context.current().settings.is_restricted(),
        host_addresses: wildcards.into_iter().filter_map(families::default_source_ip).collect(),
    }
}

fn with_cluster(summary: NodeSummary, context: &Context, view: &ClusterView) -> NodeSummary {
    let now = view.status.now.load();
    let me = now.members.iter().find(|member| member.id == context.settings.node.id);
    let clocks = view.clocks.readings(context.clock.uptime());
    let skew = |node: &str| {
        let reading = clocks.iter().find(|reading| reading.node.as_str() == node)?;
        Some(reading.millis as f64 / 1000.0)
    };
    let lag = |node: &str| now.members.iter().find(|member| member.id == node)?.lag_seconds;
    let summarize = |link: &LinkStatus| link_summary(link, skew(link.target.id.as_str()), lag(link.target.id.as_str()));
    NodeSummary {
        leaving: now.leaving || me.is_some_and(|me| me.state == MemberState::Leaving),
        owned: me.map_or(0, |me| me.owned) as u64,
        held: now.held as u64,
        assigned: now.assigned as u64,
        under_replicated: now.under_replicated as u64,
        transfers: now.transfers.clone(),
        links: view.links.status().iter().take(MAX_LINKS).map(summarize).collect(),
        ..summary
    }
}

fn link_summary(link: &LinkStatus, skew_seconds: Option<f64>, lag_seconds: Option<f64>) -> LinkSummary {
    LinkSummary {
        node: link.target.id.to_string(),
        state: match link.state {
            LinkState::Up => LinkHealth::Up,
            LinkState::BreakerOpen => LinkHealth::Unresponsive,
            LinkState::Connecting => LinkHealth::Connecting,
            LinkState::Rejected => LinkHealth::Rejected,
        },
        p50_millis: link.round_trip.p50.map(millis),
        p95_millis: link.round_trip.p95.map(millis),
        loss_ratio: link.round_trip.loss,
        lag_seconds,
        skew_seconds,
    }
}

pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
