//! `/api/v1/swarms/{hex}`: one swarm. No address of a peer is ever shown.

use axum::http::StatusCode;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ops::ask;
use crate::ops::context::Context;
use crate::router::Unavailable;
use tidings_cluster::RoutingTable;
use tidings_protocol::{Counts, Family, InfoHash, InfoHashError};
use tidings_swarm::{AddressFamily, Partition, Record, Role, Second, Store};

/// The most records of a swarm whose ages are read, spread evenly over it: its owner answers no announces meanwhile.
const AGES: usize = 10_000;

/// Why there is no swarm to show.
#[derive(Debug, thiserror::Error)]
pub(in crate::ops) enum SwarmError {
    #[error(transparent)]
    InfoHash(#[from] InfoHashError),
    #[error("no peer has announced this info hash lately")]
    Unknown,
    #[error("the owner of this swarm does not answer, try again later")]
    Unavailable(#[from] Unavailable),
}

impl SwarmError {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::InfoHash(_) => StatusCode::BAD_REQUEST,
            Self::Unknown => StatusCode::NOT_FOUND,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// One swarm.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct SwarmReport {
    pub(in crate::ops) info_hash: String,
    #[schema(value_type = u16)]
    pub(in crate::ops) partition: Partition,
    /// The number of the owner that has the partition on this node, or would have it.
    pub(in crate::ops) owner: usize,
    /// Whether this node holds the partition: if not, it may know little of the swarm.
    pub(in crate::ops) held_here: bool,
    /// The holders in each region; empty without a cluster.
    pub(in crate::ops) regions: Vec<RegionHolders>,
    pub(in crate::ops) ipv4: SwarmPeers,
    pub(in crate::ops) ipv6: SwarmPeers,
}

/// The nodes of a region that hold a partition.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct RegionHolders {
    pub(in crate::ops) region: String,
    /// The node that answers for it.
    pub(in crate::ops) owner: String,
    pub(in crate::ops) replicas: Vec<String>,
    /// The peers that the owner knows, in both families; null if it does not answer.
    pub(in crate::ops) counts: Option<RegionCounts>,
}

/// The peers of a swarm that a region knows.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct RegionCounts {
    pub seeders: u64,
    /// Including partial seeds, as in a scrape.
    pub leechers: u64,
    pub partial_seeds: u64,
    pub completed: u64,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct SwarmPeers {
    pub(in crate::ops) seeders: u32,
    /// Including partial seeds, as in a scrape.
    pub(in crate::ops) leechers: u32,
    pub(in crate::ops) partial_seeds: u32,
    pub(in crate::ops) completed: u32,
    pub(in crate::ops) stopped: usize,
    /// Seconds since the most recent and the least recent announce among the peers of the swarm.
    pub(in crate::ops) newest_seconds: Option<u16>,
    pub(in crate::ops) oldest_seconds: Option<u16>,
}

impl SwarmReport {
    /// Asks the owner about the swarm whose info hash is `hex`.
    pub(in crate::ops) async fn find(context: &Context, hex: &str) -> Result<Self, SwarmError> {
        let info_hash: InfoHash = hex.parse()?;
        let owners = context.router.owners();
        let hash = owners.hash(&info_hash);
        let found = context.router.visit(&info_hash, move |partitions, now| {
            let now = Second::new(now.uptime.as_secs());
            let families = [peers(&partitions.v4, hash, &info_hash, now), peers(&partitions.v6, hash, &info_hash, now)];
            let known = !partitions.v4.records(&info_hash).is_empty() || !partitions.v6.records(&info_hash).is_empty();
            (known, families)
        });
        let (known, [ipv4, ipv6]) = found.await?;
        let (owner, partition) = (owners.owner_of_swarm(hash).0, owners.partition(hash));
        let table = context.router.routes().map(|routes| holders(&routes.table, partition));
        let (held_here, mut regions) = table.unwrap_or((true, Vec::new()));
        join_all(regions.iter_mut().map(|region| region.count(context, &info_hash, [&ipv4, &ipv6]))).await;
        if !known && regions.iter().all(RegionHolders::is_empty) {
            return Err(SwarmError::Unknown);
        }
        Ok(Self { info_hash: info_hash.to_string(), partition, owner, held_here, regions, ipv4, ipv6 })
    }
}

impl RegionHolders {
    /// Asks the node that answers for the swarm. What this node itself knows is in `own`.
    async fn count(&mut self, context: &Context, info_hash: &InfoHash, own: [&SwarmPeers; 2]) {
        if self.owner == context.settings.node.id {
            let own = own.map(|of| [of.seeders, of.leechers, of.partial_seeds, of.completed]);
            self.counts = Some(RegionCounts::sum(own));
            return;
        }
        let asked = [Family::V4, Family::V6].map(|family| ask::counts(context, &self.owner, family, info_hash));
        if let [Some(v4), Some(v6)] = join_all(asked).await[..] {
            self.counts = Some(RegionCounts::sum([v4, v6]));
        }
    }

    fn is_empty(&self) -> bool {
        self.counts.is_none_or(|counts| counts.seeders + counts.leechers + counts.completed == 0)
    }
}

impl RegionCounts {
    fn sum(families: [[u32; 4]; 2]) -> Self {
        let [seeders, leechers, partial_seeds, completed] =
            [0, 1, 2, 3].map(|at| families.iter().map(|counts| u64::from(counts[at])).sum());
        Self { seeders, leechers, partial_seeds, completed }
    }
}

fn holders(table: &RoutingTable, partition: Partition) -> (bool, Vec<RegionHolders>) {
    let mut regions: Vec<RegionHolders> = Vec::new();
    for node in table.candidates(partition).iter().map(|node| table.node(*node)) {
        match regions.last_mut().filter(|last| last.region == node.region.as_str()) {
            Some(last) => last.replicas.push(node.id.to_string()),
            None => regions.push(RegionHolders {
                region: node.region.to_string(),
                owner: node.id.to_string(),
                replicas: Vec::new(),
                counts: None,
            }),
        }
    }
    (table.is_held_here(partition), regions)
}

fn peers<F: AddressFamily>(store: &Store<F>, hash: u64, info_hash: &InfoHash, now: Second) -> SwarmPeers {
    let Counts { seeders, leechers, partial_seeds, completed } = store.counts(hash, info_hash);
    let records = store.records(info_hash);
    let living = |record: &&Record<F>| record.stamp.role() != Role::Stopped;
    let ages = records.iter().step_by(records.len() / AGES + 1).filter(living).map(|record| record.seen.age(now));
    SwarmPeers {
        seeders,
        leechers,
        partial_seeds,
        completed,
        stopped: records.len().saturating_sub(seeders as usize + leechers as usize),
        newest_seconds: ages.clone().min(),
        oldest_seconds: ages.max(),
    }
}
