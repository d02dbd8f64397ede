//! Routes requests to a holder of their partition: an owner of this node, or another node over its link. If that does not
//! answer in time, the next holder is asked, first in this region and then in the others. In the end this node answers from
//! what it knows.

mod dispatch;
mod forward;
mod full_scrape;
mod lateness;
mod scrape;
mod service;
mod stale;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

pub use dispatch::{RoutedBatch, RoutingSnapshot};
pub use full_scrape::{Batch, FullScrapeError, FullScrapes};
pub use service::{ClusterService, Reports, SharedListLog};
pub use stale::StaleCache;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::timeout;

use crate::access::Emergency;
use crate::net::yield_once;
use crate::partition::{
    Answers, Message, Overloaded, OwnerHandle, OwnerIndex, Owners, Partitions, Routes, SharedRoutes,
};
use tidings_cluster::NodeIndex;
use tidings_cluster::rpc::announces::Sent;
use tidings_common::clock::Clock;
use tidings_common::telemetry::trace::Traces;
use tidings_protocol::InfoHash;

/// How long an owner of this node may take. One that takes longer is overloaded or has failed.
pub const DEADLINE: Duration = Duration::from_millis(250);
/// How long a request may take in all, in deadlines of one other node. After that the client is answered from what this
/// node knows.
const PATIENCE: u32 = 2;

/// An announce older than this is not applied here: this node was paused, and the client has asked another one.
const MAX_AGE: Duration = Duration::from_secs(1);
/// The same in deadlines of one other node, if that is longer.
const GIVEN_UP: u32 = 4;

/// No owner of the swarm answered in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tracker is overloaded, try again later")]
pub struct Unavailable;

/// What a node of a cluster routes by.
pub struct ClusterRouting {
    /// The incarnation of this node.
    pub incarnation: u64,
    /// Where requests go.
    pub routes: SharedRoutes,
    /// How long another node may take.
    pub deadline: Duration,
    /// The last answers of other nodes.
    pub stale: StaleCache,
    /// The interval for clients.
    pub emergency: Arc<Emergency>,
    pub clock: Arc<dyn Clock>,
    /// Traces of announces that other nodes answer, or that this one answers for others.
    pub traces: Traces,
    /// Counts how announces of clients are answered.
    pub answers: Arc<Answers>,
    pub metrics: RouterMetrics,
}

/// Requests whose partition other nodes hold, by outcome, since the start.
#[derive(Debug, Default)]
pub struct RouterMetrics {
    /// Announces sent to a node of this region.
    pub forwarded: AtomicU64,
    /// Announces sent to a node of another region.
    pub forwarded_cross_region: AtomicU64,
    /// Announces that had to be sent to yet another node.
    pub retried: AtomicU64,
    /// Announces answered by this node because no holder of their partition did.
    pub last_resort: AtomicU64,
    /// Announces of other nodes that were answered here.
    pub served: AtomicU64,
    /// Batches of another region that had records which were to stay there.
    pub border_violations: AtomicU64,
}

/// Routes requests. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    owners: Arc<Owners>,
    cluster: Option<Arc<ClusterRouting>>,
    clock: Arc<dyn Clock>,
}

impl Router {
    /// Removes answers of other nodes whose peers are no longer alive.
    pub fn forget_answers(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.stale.forget(self.clock.uptime());
        }
    }

    /// A router to these owners, and to the other nodes of a cluster.
    pub fn new(owners: Arc<Owners>, cluster: Option<Arc<ClusterRouting>>, clock: Arc<dyn Clock>) -> Self {
        Self { owners, cluster, clock }
    }

    /// The owners of this node.
    pub fn owners(&self) -> &Arc<Owners> {
        &self.owners
    }

    /// What it routes by; `None` for a node without a cluster.
    pub fn cluster(&self) -> Option<&Arc<ClusterRouting>> {
        self.cluster.as_ref()
    }

    /// Runs a function on the owner that holds an info hash, and returns its result.
    ///
    /// # Errors
    /// [`Unavailable`] when the owner is overloaded or does not answer within 250 ms.
    pub async fn visit<T: Send + 'static>(
        &self,
        info_hash: &InfoHash,
        visit: impl FnOnce(&mut Partitions, tidings_common::clock::Now) -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        self.visit_owner(self.owners.owner_of_swarm(self.owners.hash(info_hash)), visit).await
    }

    /// Runs a function on an owner, and returns its result.
    ///
    /// # Errors
    /// [`Unavailable`] when there is no such owner, it is overloaded or does not answer within 250 ms.
    pub async fn visit_owner<T: Send + 'static>(
        &self,
        owner: OwnerIndex,
        visit: impl FnOnce(&mut Partitions, tidings_common::clock::Now) -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        let (reply, answer) = oneshot::channel();
        let visit = Message::Visit(Box::new(move |partitions, now| {
            // The caller may have gone.
            let _ = reply.send(visit(partitions, now));
        }));
        self.send(self.owners.load().get(owner.0).ok_or(Unavailable)?, visit)?;
        receive(answer, DEADLINE).await
    }

    /// The routes for a batch; `None` for a node without a cluster.
    pub fn routes(&self) -> Option<arc_swap::Guard<Arc<Routes>>> {
        self.cluster.as_ref().map(|cluster| cluster.routes.load())
    }

    /// How long after it was received an announce of a client may be applied.
    fn max_age(&self) -> Duration {
        self.cluster.as_ref().map_or(MAX_AGE, |cluster| MAX_AGE.max(cluster.deadline * GIVEN_UP))
    }

    fn send(&self, owner: &OwnerHandle, message: Message) -> Result<(), Unavailable> {
        let weight = message.weight() as u64;
        owner.send(message).map_err(|Overloaded| {
            self.owners.shed.fetch_add(weight, Relaxed);
            Unavailable
        })
    }
}

impl ClusterRouting {
    /// How long the next node may take for a request that was received at one uptime and is sent at another; `None` when its
    /// time is up.
    fn time_left(&self, received: Duration, now: Duration) -> Option<Duration> {
        let spent = now.saturating_sub(received);
        let left = (self.deadline * PATIENCE).saturating_sub(spent).min(self.deadline);
        // Less than a millisecond is not enough to answer in.
        (left >= Duration::from_millis(1)).then_some(left)
    }

    /// The time of a request to another node that is sent at this uptime.
    fn sent(&self, now: Duration) -> Sent {
        let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        Sent { incarnation: self.incarnation, millis }
    }

    fn count_forwarded(&self, routes: &Routes, node: NodeIndex, announces: usize, again: bool) {
        let near = routes.table.is_in_own_region(node);
        let counter = if near { &self.metrics.forwarded } else { &self.metrics.forwarded_cross_region };
        counter.fetch_add(announces as u64, Relaxed);
        if again {
            self.metrics.retried.fetch_add(announces as u64, Relaxed);
        }
    }
}

/// Waits for an answer. An owner on this thread has answered after one turn, so that most often no timer is needed.
async fn receive<T>(mut answer: oneshot::Receiver<T>, deadline: Duration) -> Result<T, Unavailable> {
    yield_once().await;
    match answer.try_recv() {
        Ok(answer) => return Ok(answer),
        Err(TryRecvError::Closed) => return Err(Unavailable),
        Err(TryRecvError::Empty) => {}
    }
    match timeout(deadline, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_)) | Err(_) => Err(Unavailable),
    }
}
