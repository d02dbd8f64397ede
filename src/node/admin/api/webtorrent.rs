//! The WebTorrent totals of this node and of the cluster.

use std::cmp::Reverse;

use tidings_api::{WebTorrentSummary, WebTorrentSwarm};
use tidings_protocol::InfoHash;
use tidings_tracker::partition::{MAX_LARGEST_SWARMS, SwarmSize, WebRtcTotals};

use crate::admin::context::Context;

/// Returns this node's sockets and the swarms that it owns; `None` if WebTorrent is off.
pub(super) fn local(context: &Context) -> Option<WebTorrentSummary> {
    let tracker = context.http.webtorrent.as_ref()?;
    let WebRtcTotals { swarms, peers, seeders, largest } = tracker.owned();
    let describe = |size: &SwarmSize| WebTorrentSwarm {
        info_hash: InfoHash::from(size.info_hash).to_string(),
        owner: context.settings.node.id.clone(),
        seeders: size.seeders.into(),
        leechers: size.leechers().into(),
    };
    let largest = largest.iter().map(describe).collect();
    Some(WebTorrentSummary { sockets: tracker.sockets() as u64, swarms, peers, seeders, largest })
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
        total.largest.extend_from_slice(&summary.largest);
    }
    let mut total = total?;
    total.largest.sort_by_cached_key(|swarm| (Reverse(swarm.seeders + swarm.leechers), swarm.info_hash.clone()));
    total.largest.truncate(MAX_LARGEST_SWARMS);
    Some(total)
}
