//! `/api/v1/swarms`: the busiest swarms of the cluster, and its WebTorrent totals.

use std::collections::HashMap;

use axum::response::Response;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tidings_api::{BusySwarm, SwarmsReport, WebTorrentSummary};
use tidings_tracker::partition::{OwnerIndex, query};
use tokio::time::timeout;

use super::webtorrent;
use crate::context::Context;
use crate::fanout::{self, ReportRequest, Reports};
use crate::response::ok;
use crate::state::SharedState;

const MAX_SWARMS: usize = 20;

/// List the swarms with the highest announce rates across all nodes, and the totals of WebTorrent.
#[utoipa::path(get, path = "/api/v1/swarms", responses((status = OK, body = SwarmsReport)))]
pub(super) async fn list_swarms(state: SharedState) -> Response {
    ok(&*state.swarms().await)
}

/// One node's contribution to a [`SwarmsReport`].
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LocalSwarms {
    swarms: Vec<BusySwarm>,
    webtorrent: Option<WebTorrentSummary>,
}

impl LocalSwarms {
    /// Queries this node's owners. Returns `None` if one fails or times out.
    pub(crate) async fn find(context: &Context) -> Option<Self> {
        let owners = (0..context.router.owners().load().len()).map(OwnerIndex);
        let requests = owners.map(|owner| context.router.ask_owner(owner, query::busiest(MAX_SWARMS)));
        let swarms = timeout(fanout::LOCAL_TIMEOUT, try_join_all(requests)).await.ok()?.ok()?;
        Some(Self { swarms: merged(swarms.into_iter().flatten().collect()), webtorrent: webtorrent::local(context) })
    }
}

pub(crate) async fn gather(context: &Context) -> SwarmsReport {
    let Reports { received, missing } =
        Reports::gather(context, ReportRequest::Swarms, LocalSwarms::find(context)).await;
    let parts: Vec<_> = received.into_iter().map(|it| it.report).collect();
    let webtorrent = webtorrent::sum(parts.iter().filter_map(|part| part.webtorrent.as_ref()));
    let swarms = merged(parts.into_iter().flat_map(|part| part.swarms).collect());
    SwarmsReport { swarms, webtorrent, missing }
}

/// Merges duplicates and keeps the busiest swarms. Rates are summed, as each announce is counted by one owner. Peer
/// counts take the maximum, as peers are replicated.
fn merged(swarms: Vec<BusySwarm>) -> Vec<BusySwarm> {
    let mut by_hash: HashMap<String, BusySwarm> = HashMap::new();
    for swarm in swarms {
        match by_hash.get_mut(&swarm.info_hash) {
            Some(known) => {
                known.announces_per_second += swarm.announces_per_second;
                known.seeders = known.seeders.max(swarm.seeders);
                known.leechers = known.leechers.max(swarm.leechers);
            }
            None => _ = by_hash.insert(swarm.info_hash.clone(), swarm),
        }
    }
    let mut all: Vec<_> = by_hash.into_values().collect();
    all.sort_by(|a, b| {
        b.announces_per_second.total_cmp(&a.announces_per_second).then_with(|| a.info_hash.cmp(&b.info_hash))
    });
    all.truncate(MAX_SWARMS);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_rates_but_not_peers() {
        let swarm = |info_hash: &str, rate, seeders| BusySwarm {
            info_hash: info_hash.into(),
            announces_per_second: rate,
            seeders,
            leechers: 1,
        };
        let mut all = vec![swarm("aa", 1.0, 5), swarm("bb", 2.0, 1), swarm("aa", 1.5, 4)];
        all.extend((0..30).map(|number| swarm(&format!("{number:02}"), 0.5, 0)));
        let merged = merged(all);
        assert_eq!(merged.len(), MAX_SWARMS);
        let first: Vec<_> =
            merged.iter().take(3).map(|it| (&*it.info_hash, it.announces_per_second, it.seeders)).collect();
        assert_eq!(first, [("aa", 2.5, 5), ("bb", 2.0, 1), ("00", 0.5, 0)]);
    }
}
