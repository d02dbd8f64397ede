//! The WebTorrent totals of this node and of the cluster.

use tidings_api::WebTorrentSummary;

use crate::context::Context;

/// Returns this node's sockets and the swarms that it owns; `None` if WebTorrent is off.
pub(super) fn local(context: &Context) -> Option<WebTorrentSummary> {
    context.webtorrent.as_ref().map(|swarms| swarms.summary())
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
