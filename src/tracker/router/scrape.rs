//! Scrapes, which fan out to local owners and remote nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join, join_all};
use tidings_cluster::link::{Class, Link};
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_cluster::{NodeId, NodeIndex};
use tidings_config::Replicate;
use tidings_protocol::{Counts, InfoHash, Source};
use tidings_swarm::{Partition, SwarmKey};
use tokio::sync::oneshot;

use super::budget::{Budget, allowance};
use super::{ClusterRouting, OWNER_TIMEOUT, Route, Router, Routes, Unavailable, receive};
use crate::partition::OwnerMessage;

/// A requested swarm and its index in the scrape.
type ScrapeItem = (usize, SwarmKey);

/// What the holders have said about some swarms.
#[derive(Default)]
struct Scraped {
    /// By index in the scrape.
    counts: Vec<(usize, Counts)>,
    /// The swarms that are left to this node.
    missing: Vec<ScrapeItem>,
}

impl Scraped {
    fn found(swarms: &[ScrapeItem], counts: Vec<Counts>) -> Self {
        Self { counts: swarms.iter().map(|(at, _)| *at).zip(counts).collect(), missing: Vec::new() }
    }

    fn append(&mut self, mut more: Self) {
        self.counts.append(&mut more.counts);
        self.missing.append(&mut more.missing);
    }
}

/// The state of a scrape after some holders have been asked.
struct Scrape<'a> {
    router: &'a Router,
    cluster: &'a ClusterRouting,
    /// Stored by ID, because a later attempt may use a newer routing table.
    tried: Vec<NodeId>,
    budget: Budget,
}

impl<'a> Scrape<'a> {
    /// Asks the next holder of each swarm.
    fn run(self, swarms: Vec<ScrapeItem>) -> BoxFuture<'a, Scraped> {
        async move {
            let routes = self.cluster.routes.load_full();
            let mut scraped = Scraped::default();
            let mut here = Vec::new();
            let mut by_node: BTreeMap<NodeIndex, Vec<ScrapeItem>> = BTreeMap::new();
            for swarm in swarms {
                let partition = self.router.owners.partition(swarm.1.hash);
                match routes.next(partition, &self.tried) {
                    Route::Node(node, ..) => by_node.entry(node).or_default().push(swarm),
                    // By the time the other holders have replied, this node may have given the partition up.
                    Route::Here(_) if routes.table.is_held_here(partition) => here.push(swarm),
                    Route::Here(_) | Route::NoHolder => scraped.missing.push(swarm),
                }
            }
            let remote = join_all(by_node.into_iter().map(|(node, swarms)| self.ask_node(&routes, node, swarms)));
            let (remote, local) = join(remote, self.ask_here(here)).await;
            for more in remote.into_iter().chain([local]) {
                scraped.append(more);
            }
            scraped
        }
        .boxed()
    }

    async fn ask_here(&self, swarms: Vec<ScrapeItem>) -> Scraped {
        let keys: Vec<SwarmKey> = swarms.iter().map(|(_, key)| *key).collect();
        match self.router.scrape_local(&keys).await {
            Ok(counts) => Scraped::found(&swarms, counts),
            Err(Unavailable) => Scraped { missing: swarms, ..Scraped::default() },
        }
    }

    /// Asks a remote node, and the next holders too if it is overdue or fails.
    async fn ask_node(&self, routes: &Routes, node: NodeIndex, swarms: Vec<ScrapeItem>) -> Scraped {
        let (Some(base), Some(remote)) = (self.budget.remaining(self.cluster.clock.uptime()), routes.remote(node))
        else {
            return Scraped { missing: swarms, ..Scraped::default() };
        };
        let link = &remote.link;
        let mut next = Self { tried: self.tried.clone(), ..*self };
        next.tried.push(link.target().id.clone());
        let timeout = next.budget.attempt(base, allowance(link));

        let has_next = |(_, key): &ScrapeItem| {
            !matches!(routes.next(self.router.owners.partition(key.hash), &next.tried), Route::NoHolder)
        };
        let delay = if swarms.iter().all(has_next) { link.hedge_delay() } else { Duration::MAX };
        let first = scrape_node(link, &swarms, timeout);
        let next = async { next.run(swarms.clone()).await };
        self.cluster.hedged(delay, first, next, |scraped| scraped.missing.is_empty()).await
    }
}

impl Router {
    /// Returns the counts of the given torrents in request order. `info_hashes` may contain duplicates.
    ///
    /// If no holder of a swarm replies in time, its counts come from the stale cache, or else from this node's store.
    /// There, a swarm that the node does not hold is empty.
    ///
    /// # Errors
    /// [`Unavailable`] if a local owner is overloaded or does not reply within 250 ms.
    pub async fn scrape(&self, info_hashes: &[InfoHash]) -> Result<Vec<Counts>, Unavailable> {
        self.scrape_with_source(info_hashes).await.map(|(counts, _)| counts)
    }

    /// Like [`Self::scrape`]. Also returns [`Source::Stale`] if no holder has replied for some swarm, and otherwise
    /// [`Source::Primary`].
    pub(crate) async fn scrape_with_source(
        &self,
        info_hashes: &[InfoHash],
    ) -> Result<(Vec<Counts>, Source), Unavailable> {
        let keys: Vec<SwarmKey> = info_hashes.iter().map(|info_hash| self.owners.key(*info_hash)).collect();
        let Some(cluster) = &self.cluster else { return Ok((self.scrape_local(&keys).await?, Source::Primary)) };
        let routes = cluster.routes.load_full();
        let is_local = |key: &SwarmKey| {
            let partition = self.owners.partition(key.hash);
            matches!(routes.next(partition, &[]), Route::Here(_)) && routes.table.is_held_here(partition)
        };
        let (mut counts, source) = if keys.iter().all(is_local) {
            (self.scrape_local(&keys).await?, Source::Primary)
        } else {
            // Its large state would otherwise be copied with that of every scrape.
            Box::pin(self.scrape_holders(cluster, keys)).await?
        };
        if routes.table.nodes().iter().any(|node| node.replicate == Replicate::Counts) {
            Box::pin(self.add_confined_counts(cluster, info_hashes, &mut counts)).await;
        }
        Ok((counts, source))
    }

    /// Asks the holders of each swarm, and falls back on the stale cache and on this node's store.
    async fn scrape_holders(
        &self,
        cluster: &ClusterRouting,
        keys: Vec<SwarmKey>,
    ) -> Result<(Vec<Counts>, Source), Unavailable> {
        let mut source = Source::Primary;
        let mut counts = vec![Counts::default(); keys.len()];
        let budget = Budget::new(cluster.request_timeout, cluster.clock.uptime());
        let scrape = Scrape { router: self, cluster, tried: Vec::new(), budget };
        let scraped = scrape.run(keys.into_iter().enumerate().collect()).await;
        for (at, swarm) in scraped.counts {
            counts[at] = swarm;
        }
        let routes = cluster.routes.load_full();
        let is_held =
            |key: SwarmKey| routes.table.is_alone() || routes.table.is_held_here(self.owners.partition(key.hash));
        let mut pending = Vec::new();
        for (at, key) in scraped.missing {
            if !is_held(key) {
                source = Source::Stale;
                if let Some(cached) = cluster.stale.counts(key.hash, cluster.clock.uptime()) {
                    counts[at] = cached;
                    continue;
                }
            }
            pending.push((at, key));
        }
        let keys: Vec<SwarmKey> = pending.iter().map(|(_, key)| *key).collect();
        let local = self.scrape_local(&keys).await?;
        for ((at, _), swarm) in pending.into_iter().zip(local) {
            counts[at] = swarm;
        }
        Ok((counts, source))
    }

    /// Adds the peers of regions that share only counts. Such a region also stores the other regions' peers, so only
    /// its excess over this node's counts is added.
    async fn add_confined_counts(&self, cluster: &ClusterRouting, info_hashes: &[InfoHash], counts: &mut [Counts]) {
        let routes = cluster.routes.load_full();
        let mut by_node: BTreeMap<NodeIndex, Vec<ScrapeItem>> = BTreeMap::new();
        for (at, key) in info_hashes.iter().map(|info_hash| self.owners.key(*info_hash)).enumerate() {
            for node in routes.count_only_holders(self.owners.partition(key.hash)) {
                by_node.entry(node).or_default().push((at, key));
            }
        }
        let mut calls = Vec::new();
        for (node, swarms) in &by_node {
            if let Some(remote) = routes.remote(*node) {
                calls.push(scrape_node(&remote.link, swarms, remote.link.timeout(cluster.request_timeout)));
            }
        }
        let own = counts.to_vec();
        for (at, theirs) in join_all(calls).await.into_iter().flatten().flat_map(|scraped| scraped.counts) {
            counts[at].add_excess(&theirs, &own[at]);
        }
    }

    /// Returns the local counts of the given swarms.
    ///
    /// # Errors
    /// [`Unavailable`] if an owner is overloaded or does not reply within 250 ms.
    pub(super) async fn scrape_local(&self, keys: &[SwarmKey]) -> Result<Vec<Counts>, Unavailable> {
        if self.owners.load().is_empty() {
            return Err(Unavailable);
        }
        let mut replies = Vec::new();
        for (owner, pending) in self.owners.group_by_owner(keys.iter().copied().enumerate(), |(_, key)| key.hash) {
            let (positions, keys): (Vec<usize>, Vec<SwarmKey>) = pending.into_iter().unzip();
            let (reply, counts) = oneshot::channel();
            self.send(&owner, OwnerMessage::Scrape(keys, reply))?;
            replies.push((positions, counts));
        }
        let mut counts = vec![Counts::default(); keys.len()];
        for (positions, mut reply) in replies {
            for (at, swarm) in positions.into_iter().zip(receive(&mut reply, OWNER_TIMEOUT).await?) {
                counts[at] = swarm;
            }
        }
        Ok(counts)
    }
}

/// Scrapes a remote node. Returns `None` if the request fails.
async fn scrape_node(link: &Link, swarms: &[ScrapeItem], timeout: Duration) -> Option<Scraped> {
    let info_hashes: Vec<u8> = swarms.iter().flat_map(|(_, key)| key.info_hash.0).collect();
    let request = TrackerRequest::Scrape { info_hashes: info_hashes.into() };
    match link.call(Class::Request, &request, timeout).await {
        Ok(TrackerReply::Counts(counts)) if counts.len() == swarms.len() => {
            Some(Scraped::found(swarms, counts.into_iter().map(Counts::from).collect()))
        }
        _ => None,
    }
}

impl Router {
    /// Whether this node is the first in its region to serve a partition.
    pub fn owns(&self, partition: Partition) -> bool {
        self.routes().is_none_or(|routes| matches!(routes.next(partition, &[]), Route::Here(_)))
    }

    /// Returns this node's share of all downloads. The shares of a region add up to the total.
    pub fn downloads(&self) -> u64 {
        // Every node has the counts of all listed torrents, so one has to report them.
        let mut total = self.owners.downloads.get().filter(|_| self.owns(Partition(0))).map_or(0, |it| it.sum());
        for owner in self.owners.load().iter() {
            for (partition, downloads) in owner.status().downloads.lock().iter() {
                if self.owns(*partition) {
                    total += downloads.unsigned_abs();
                }
            }
        }
        total
    }
}
