//! `/api/v1/swarms/{info_hash}` and `/api/v1/counts/…`: counts and holders of swarms. Peer addresses are never exposed.

use axum::response::Response;
use futures_util::future::join_all;
use tidings_api::{MAX_COUNTED_TORRENTS, RegionCounts, RegionHolders, SwarmReport, WebTorrentSwarm};
use tidings_cluster::RoutingTable;
use tidings_protocol::{Counts, InfoHash};
use tidings_swarm::Partition;
use tidings_tracker::partition::query;

use super::{ApiError, Segment};
use crate::context::Context;
use crate::fanout;
use crate::features::SwarmStatus;
use crate::response::ok;
use crate::state::SharedState;

/// Get the counts and holders of a swarm.
#[utoipa::path(
    get,
    path = "/api/v1/swarms/{info_hash}",
    params(("info_hash" = String, Path, pattern = "^[0-9A-Fa-f]{40}$", description = "40 hex digits")),
    responses(
        (status = OK, body = SwarmReport),
        (status = BAD_REQUEST, description = "Invalid info hash"),
        (status = NOT_FOUND, description = "Unknown swarm"),
        (status = SERVICE_UNAVAILABLE, description = "The owner is unavailable"),
    )
)]
pub(super) async fn get_swarm(state: SharedState, Segment(hex): Segment) -> Result<Response, ApiError> {
    Ok(ok(&find(&state.context, &hex).await?))
}

/// Get the counts of torrents as a scrape gives them, in the order of the request.
#[utoipa::path(
    get,
    path = "/api/v1/counts/{info_hashes}",
    params(("info_hashes" = String, Path, pattern = "^[0-9A-Fa-f]{40}(,[0-9A-Fa-f]{40}){0,99}$")),
    responses(
        (status = OK, body = Vec<RegionCounts>),
        (status = BAD_REQUEST, description = "Not 1 to 100 info hashes, separated by commas"),
        (status = SERVICE_UNAVAILABLE, description = "An owner actor is unavailable"),
    )
)]
pub(super) async fn get_counts(state: SharedState, Segment(list): Segment) -> Result<Response, ApiError> {
    // Further hashes stay in the last part, which is then invalid.
    let info_hashes = list.splitn(MAX_COUNTED_TORRENTS, ',').map(str::parse);
    let counts = state.context.router.scrape(&info_hashes.collect::<Result<Vec<InfoHash>, _>>()?).await?;
    Ok(ok(&counts.into_iter().map(report).collect::<Vec<_>>()))
}

/// Looks up a swarm on this node and at its primary in every region.
async fn find(context: &Context, hex: &str) -> Result<SwarmReport, ApiError> {
    let info_hash: InfoHash = hex.parse()?;
    let owners = context.router.owners();
    let key = owners.key(info_hash);
    let ([ipv4, ipv6], counts) = context.router.ask(&key, query::swarm(key)).await?;
    let known = [&ipv4, &ipv6].iter().any(|it| it.seeders > 0 || it.leechers > 0 || it.stopped > 0);
    let owner = owners.owner_of_swarm(key.hash).0;
    let partition = owners.partition(key.hash);
    let table = context.router.routes().map(|routes| holders(&routes.table, partition));
    let (held_here, mut regions) = table.unwrap_or((true, Vec::new()));
    join_all(regions.iter_mut().map(|region| fill_counts(region, context, &info_hash, counts))).await;
    let webtorrent = webrtc_swarm(context, info_hash).await;
    if !known && webtorrent.is_none() && regions.iter().all(is_empty) {
        return Err(ApiError::UnknownSwarm);
    }
    Ok(SwarmReport {
        info_hash: info_hash.to_string(),
        partition: partition.0,
        owner,
        held_here,
        regions,
        ipv4,
        ipv6,
        webtorrent,
    })
}

/// Asks the owner of the torrent's WebRTC swarm. Returns `None` unless it reports peers.
async fn webrtc_swarm(context: &Context, info_hash: InfoHash) -> Option<WebTorrentSwarm> {
    let SwarmStatus { owner, counts } = context.webtorrent.as_ref()?.swarm_status(info_hash).await;
    let counts = counts.filter(|counts| counts.seeders + counts.leechers > 0)?;
    Some(WebTorrentSwarm {
        info_hash: info_hash.to_string(),
        owner: owner.to_string(),
        seeders: counts.seeders.into(),
        leechers: counts.leechers.into(),
    })
}

/// Fetches the counts from the region's primary, or takes them from `local` if that is this node.
async fn fill_counts(region: &mut RegionHolders, context: &Context, info_hash: &InfoHash, local: Counts) {
    let is_local = region.primary == context.settings.node.id;
    let counts = if is_local { Some(local) } else { fanout::scrape(context, &region.primary, info_hash).await };
    region.counts = counts.map(report);
}

fn report(counts: Counts) -> RegionCounts {
    let [seeders, leechers, partial_seeds, completed] = <[u32; 4]>::from(counts).map(u64::from);
    RegionCounts { seeders, leechers, partial_seeds, completed }
}

fn is_empty(region: &RegionHolders) -> bool {
    region.counts.is_none_or(|counts| counts.seeders + counts.leechers + counts.completed == 0)
}

pub(super) fn holders(table: &RoutingTable, partition: Partition) -> (bool, Vec<RegionHolders>) {
    let mut regions: Vec<RegionHolders> = Vec::new();
    for node in table.candidates(partition).iter().map(|node| table.node(*node)) {
        match regions.last_mut().filter(|last| last.region == node.region.as_str()) {
            Some(last) => last.replicas.push(node.id.to_string()),
            None => regions.push(RegionHolders {
                region: node.region.to_string(),
                primary: node.id.to_string(),
                replicas: Vec::new(),
                counts: None,
            }),
        }
    }
    (table.is_held_here(partition), regions)
}
