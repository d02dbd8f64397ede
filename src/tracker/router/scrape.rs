//! Scrapes, fanned out to local owners and remote nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidings_cluster::link::{Class, Link};
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_cluster::{NodeId, NodeIndex};
use tidings_config::Replicate;
use tidings_protocol::{Counts, Family, InfoHash};
use tidings_swarm::SwarmKey;
use tokio::sync::oneshot;

use super::budget::{Budget, allowance};
use super::{ClusterRouting, OWNER_TIMEOUT, Router, Unavailable, receive};
use crate::partition::{OwnerMessage, Route};

/// A requested swarm and its index in the scrape.
type ScrapeItem = (usize, SwarmKey);

impl Router {
    /// Returns the counts of the given swarms in request order. `info_hashes` may contain duplicates.
    ///
    /// If no holder of a swarm replies in time, its counts come from the stale cache, or else from this node's store.
    /// There, a swarm that the node does not hold is empty.
    ///
    /// # Errors
    /// [`Unavailable`] if a local owner is overloaded or does not reply within 250 ms.
    pub async fn scrape(&self, family: Family, info_hashes: &[InfoHash]) -> Result<Vec<Counts>, Unavailable> {
        let mut counts = vec![Counts::default(); info_hashes.len()];
        let keys = info_hashes.iter().map(|info_hash| self.owners.key(*info_hash));
        let mut pending: Vec<ScrapeItem> = keys.enumerate().collect();
        if let Some(cluster) = &self.cluster {
            pending = self.scrape_remote(cluster, family, pending, &mut counts).await;
            pending = self.scrape_stale(cluster, family, pending, &mut counts);
        }
        let keys: Vec<SwarmKey> = pending.iter().map(|(_, key)| *key).collect();
        let local = self.scrape_local(family, &keys).await?;
        pending.iter().zip(local).for_each(|((at, _), swarm)| counts[*at] = swarm);
        if let Some(cluster) = &self.cluster {
            self.add_confined_counts(cluster, family, info_hashes, &mut counts).await;
        }
        Ok(counts)
    }

    /// Fills in the cached counts of swarms that this node does not hold. Returns the swarms to scrape locally.
    fn scrape_stale(
        &self,
        cluster: &ClusterRouting,
        family: Family,
        pending: Vec<ScrapeItem>,
        counts: &mut [Counts],
    ) -> Vec<ScrapeItem> {
        let routes = cluster.routes.load();
        let now = cluster.clock.uptime();
        let mut here = Vec::new();
        for (at, key) in pending {
            let is_held = routes.table.is_alone() || routes.table.is_held_here(self.owners.partition(key.hash));
            if !is_held && let Some(cached) = cluster.stale.counts(key.hash, family, now) {
                counts[at] = cached;
            } else {
                here.push((at, key));
            }
        }
        here
    }

    /// Adds the peers of regions that share only counts. Such a region also stores the other regions' peers, so only
    /// its excess over this node's counts is added.
    async fn add_confined_counts(
        &self,
        cluster: &ClusterRouting,
        family: Family,
        info_hashes: &[InfoHash],
        counts: &mut [Counts],
    ) {
        let mut by_node: BTreeMap<NodeIndex, Vec<ScrapeItem>> = BTreeMap::new();
        let mut calls = Vec::new();
        {
            let routes = cluster.routes.load();
            if !routes.table.nodes().iter().any(|node| node.replicate == Replicate::Counts) {
                return;
            }
            for (at, key) in info_hashes.iter().map(|info_hash| self.owners.key(*info_hash)).enumerate() {
                for node in routes.count_only_holders(self.owners.partition(key.hash)) {
                    by_node.entry(node).or_default().push((at, key));
                }
            }
            for (node, swarms) in by_node {
                let Some(link) = routes.remote(node).map(|remote| &remote.link) else { continue };
                calls.push(scrape_node(link.clone(), family, swarms, link.timeout(cluster.request_timeout)));
            }
        }
        let own = counts.to_vec();
        for (_, swarms, received) in join_all(calls).await {
            for ((at, _), theirs) in swarms.iter().zip(received.unwrap_or_default()) {
                counts[*at].add_excess(&theirs, &own[*at]);
            }
        }
    }

    /// Fills in the counts of swarms held by remote nodes. Returns the swarms to scrape locally.
    async fn scrape_remote(
        &self,
        cluster: &ClusterRouting,
        family: Family,
        mut pending: Vec<ScrapeItem>,
        counts: &mut [Counts],
    ) -> Vec<ScrapeItem> {
        let (mut here, mut tried) = (Vec::new(), Vec::new());
        let mut budget = Budget::new(cluster.request_timeout, cluster.clock.uptime());
        while let Some(base) = budget.remaining(cluster.clock.uptime()).filter(|_| !pending.is_empty()) {
            let mut by_node: BTreeMap<NodeIndex, Vec<ScrapeItem>> = BTreeMap::new();
            let mut calls = Vec::new();
            {
                let routes = cluster.routes.load();
                for swarm in pending.drain(..) {
                    match routes.next(self.owners.partition(swarm.1.hash), &tried) {
                        Route::Node(node, ..) => by_node.entry(node).or_default().push(swarm),
                        Route::Here(_) | Route::NoHolder => here.push(swarm),
                    }
                }
                for (node, swarms) in by_node {
                    let Some(link) = routes.remote(node).map(|remote| &remote.link) else { continue };
                    calls.push(scrape_node(link.clone(), family, swarms, budget.attempt(base, allowance(link))));
                }
            }
            for (node, swarms, received) in join_all(calls).await {
                match received {
                    Some(received) => {
                        swarms.iter().zip(received).for_each(|((at, _), swarm)| counts[*at] = swarm);
                    }
                    None => {
                        tried.push(node);
                        pending.extend(swarms);
                    }
                }
            }
        }
        here.append(&mut pending);
        here
    }

    /// Returns the local counts of the given swarms.
    ///
    /// # Errors
    /// [`Unavailable`] if an owner is overloaded or does not reply within 250 ms.
    pub(super) async fn scrape_local(&self, family: Family, keys: &[SwarmKey]) -> Result<Vec<Counts>, Unavailable> {
        if self.owners.load().is_empty() {
            return Err(Unavailable);
        }
        let mut replies = Vec::new();
        for (owner, pending) in self.owners.group_by_owner(keys.iter().copied().enumerate(), |(_, key)| key.hash) {
            let (positions, keys): (Vec<usize>, Vec<SwarmKey>) = pending.into_iter().unzip();
            let (reply, counts) = oneshot::channel();
            self.send(&owner, OwnerMessage::Scrape(family, keys, reply))?;
            replies.push((positions, counts));
        }
        let mut counts = vec![Counts::default(); keys.len()];
        for (positions, reply) in replies {
            positions.into_iter().zip(receive(reply, OWNER_TIMEOUT).await?).for_each(|(at, swarm)| counts[at] = swarm);
        }
        Ok(counts)
    }
}

/// Scrapes a remote node. Returns no counts if the request fails.
async fn scrape_node(
    link: Arc<Link>,
    family: Family,
    swarms: Vec<ScrapeItem>,
    timeout: Duration,
) -> (NodeId, Vec<ScrapeItem>, Option<Vec<Counts>>) {
    let info_hashes: Vec<u8> = swarms.iter().flat_map(|(_, key)| key.info_hash.0).collect();
    let request = TrackerRequest::Scrape { v6: family == Family::V6, info_hashes: info_hashes.into() };
    let received = match link.call(Class::Request, &request, timeout).await {
        Ok(TrackerReply::Counts(received)) if received.len() == swarms.len() => Some(received),
        _ => None,
    };
    (link.target().id.clone(), swarms, received.map(|received| received.into_iter().map(Counts::from).collect()))
}
