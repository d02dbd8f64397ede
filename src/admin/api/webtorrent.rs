//! The WebTorrent totals of this node and of the cluster.

use tidings_api::WebTorrentSummary;
use tidings_webtorrent::Totals;

use crate::admin::context::Context;

/// Returns this node's sockets and the swarms that it owns; `None` if WebTorrent is off.
pub(super) fn local(context: &Context) -> Option<WebTorrentSummary> {
    let tracker = context.webtorrent.as_ref()?;
    let Totals { swarms, peers, seeders } = tracker.owned();
    Some(WebTorrentSummary { sockets: tracker.sockets() as u64, swarms, peers, seeders, largest: Vec::new() })
}

/// Adds up the summaries of nodes, which have no socket or swarm in common. Returns `None` if there are none.
pub(super) fn sum<'a>(summaries: impl IntoIterator<Item = &'a WebTorrentSummary>) -> Option<WebTorrentSummary> {
    let mut total: Option<WebTorrentSummary> = None;
    for summary in summaries {
        let total = total.get_or_insert_default();
        total.sockets += summary.sockets;
        total.swarms += summary.swarms;
        total.peers += summary.peers;
        total.seeders += summary.seeders;
    }
    total
}
