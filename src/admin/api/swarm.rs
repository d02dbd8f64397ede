//! `/api/v1/swarms/{info_hash}` and `/api/v1/counts/…`: counts and holders of swarms. Peer addresses are never exposed.

use axum::response::Response;
use futures_util::future::join_all;
use tidings_api::{MAX_COUNTED_TORRENTS, RegionCounts, RegionHolders, SwarmPeers, SwarmReport, WebTorrentSwarm};
use tidings_cluster::RoutingTable;
use tidings_protocol::{Counts, InfoHash};
use tidings_swarm::{AddressFamily, Partition, Record, Role, Second, Store, SwarmKey};
use tidings_tracker::partition::Partitions;

use super::{ApiError, Segment};
use crate::context::Context;
use crate::fanout;
use crate::features::SwarmStatus;
use crate::response::ok;
use crate::state::SharedState;

/// Maximum number of evenly spaced records whose age is read. The owner serves no announces during the scan.
const MAX_AGE_SAMPLES: usize = 10_000;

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
        (status = SERVICE_UNAVAILABLE, description = "An owner is unavailable"),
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
    let hash = owners.hash(&info_hash);
    let found = context.router.visit(&info_hash, move |partitions, now| {
        let now = Second::new(now.uptime.as_secs());
        let families = peers_by_family(partitions, hash, &info_hash, now);
        let known = families.iter().any(|it| it.seeders > 0 || it.leechers > 0 || it.stopped > 0);
        (known, families, partitions.counts(&SwarmKey { hash, info_hash }))
    });
    let (known, [ipv4, ipv6], counts) = found.await?;
    let owner = owners.owner_of_swarm(hash).0;
    let partition = owners.partition(hash);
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

/// Describes the IPv4 and the IPv6 swarm of an info hash.
pub(super) fn peers_by_family(
    partitions: &Partitions,
    hash: u64,
    info_hash: &InfoHash,
    now: Second,
) -> [SwarmPeers; 2] {
    let Partitions { v4, v6, user_v4, user_v6, .. } = partitions;
    if user_v4.records(info_hash).is_empty() && user_v6.records(info_hash).is_empty() {
        [peers(v4, hash, info_hash, now), peers(v6, hash, info_hash, now)]
    } else {
        [peers(user_v4, hash, info_hash, now), peers(user_v6, hash, info_hash, now)]
    }
}

fn peers<F: AddressFamily>(store: &Store<F>, hash: u64, info_hash: &InfoHash, now: Second) -> SwarmPeers {
    let Counts { seeders, leechers, partial_seeds, completed } = store.counts(hash, info_hash);
    let records = store.records(info_hash);
    let is_active = |record: &&Record<F>| record.stamp.role() != Role::Stopped;
    let step = records.len() / MAX_AGE_SAMPLES + 1;
    let sample = records.iter().step_by(step).filter(is_active);
    let ages = sample.map(|record| record.seen.age(now));
    SwarmPeers {
        seeders,
        leechers,
        partial_seeds,
        completed,
        stopped: records.len().saturating_sub(seeders as usize + leechers as usize),
        min_age_seconds: ages.clone().min(),
        max_age_seconds: ages.max(),
    }
}
