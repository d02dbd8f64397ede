//! `/api/v1/nodes`: a summary of every node, collected by fan-out.

use axum::response::Response;
use tidings_api::{MemberState, NodeRow, NodeSummary, NodesReport, ReportStatus, WebTorrentSummary};

use super::summary::{self, millis};
use super::webtorrent;
use crate::audience::Audience;
use crate::context::Context;
use crate::fanout::{self, MemberReport, ReportRequest};
use crate::health;
use crate::state::SharedState;

/// List all nodes with their summaries. Nodes that time out are listed as not responding.
#[utoipa::path(get, path = "/api/v1/nodes", responses((status = OK, body = NodesReport)))]
pub(super) async fn list_nodes(state: SharedState, audience: Audience) -> Response {
    audience.ok(&*state.nodes().await)
}

/// Collects the summaries of all nodes, without caching.
pub(crate) async fn gather(context: &Context) -> NodesReport {
    let mut nodes: Vec<_> =
        fanout::query_members(context, ReportRequest::Node).await.into_iter().map(remote_row).collect();
    let own = &context.settings.node;
    let status = context.cluster.as_ref().map(|view| view.status.now.load_full());
    let me = status.iter().flat_map(|status| &status.members).find(|member| member.id == own.id);
    nodes.push(NodeRow {
        id: own.id.clone(),
        region: own.region.clone(),
        state: me.map_or(MemberState::Up, |me| me.state),
        report_status: ReportStatus::Reported,
        latency_millis: None,
        report: Some(summary::local(context)),
    });
    nodes.sort_by(|a, b| (&a.region, &a.id).cmp(&(&b.region, &b.id)));
    NodesReport {
        node: own.id.clone(),
        time_unix_millis: context.clock.now().wall_millis,
        timeout_millis: fanout::max_timeout(context).as_millis() as u64,
        partitions: context.settings.cluster.partitions,
        conditions: health::merge(&own.id, &nodes),
        nodes,
    }
}

fn remote_row(MemberReport { member, report }: MemberReport<NodeSummary>) -> NodeRow {
    let (report_status, latency_millis, report) = match report {
        Ok((report, latency)) => (ReportStatus::Reported, Some(millis(latency)), Some(report)),
        Err(status) => (status, None, None),
    };
    NodeRow { id: member.id, region: member.region, state: member.state, report_status, latency_millis, report }
}

/// The numbers of distinct torrents and peers in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterTotals {
    pub torrents: u64,
    pub peers: u64,
    pub seeders: u64,
    pub downloads: u64,
    /// The part of WebTorrent in the numbers above; `None` if it is off.
    pub webtorrent: Option<WebTorrentSummary>,
}

impl ClusterTotals {
    /// Takes the totals of the largest region, and adds WebTorrent, which is not replicated. `replicas`
    /// is `cluster.replicas_per_region`.
    pub(crate) fn new(report: &NodesReport, replicas: u64) -> Self {
        let reports = || report.nodes.iter().filter_map(|node| Some((node, node.report.as_ref()?)));
        let mut totals = Self::default();
        let mut regions: Vec<&str> = report.nodes.iter().map(|node| &*node.region).collect();
        regions.dedup();
        for region in regions {
            // Each region has `copies` copies of every peer, except for peers withheld by data residency.
            let holds = |report: &NodeSummary| report.held > 0;
            let holders = || {
                let here = reports().filter(|(node, report)| node.region == region && holds(report));
                here.filter(|(node, _)| node.state.is_alive()).map(|(_, report)| report)
            };
            let copies = replicas.min(holders().count() as u64).max(1);
            let sum = |count: fn(&NodeSummary) -> u64| holders().map(count).sum::<u64>() / copies;
            totals.torrents = totals.torrents.max(sum(|report| report.torrents));
            totals.downloads = totals.downloads.max(holders().map(|report| report.downloads).sum());
            let peers = sum(|report| report.peers);
            if peers >= totals.peers {
                totals.peers = peers;
                totals.seeders = sum(|report| report.seeders).min(peers);
            }
        }
        totals.webtorrent = webtorrent::sum(reports().filter_map(|(_, report)| report.webtorrent.as_ref()));
        if let Some(webtorrent) = &totals.webtorrent {
            totals.torrents += webtorrent.swarms;
            totals.peers += webtorrent.peers;
            totals.seeders += webtorrent.seeders;
        }
        totals
    }
}
