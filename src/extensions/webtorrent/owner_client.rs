//! The choice of the one node that owns a partition's WebRTC swarms, and calls to it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::RwLock;
use tidings_cluster::link::{Class, Completion, Link, LinkError, RemoteNode};
use tidings_cluster::rpc::RejectReason;
use tidings_cluster::{NodeId, NodeIndex};
use tidings_protocol::Source;
use tidings_swarm::{KeyedHash, Partition};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::{ErrorType, TraceContext};
use tidings_tracker::router::{Router, Routes};
use tokio::sync::oneshot;

use super::service::WebTorrentRequest;
use crate::owner::{Command, LocalOwner, Verdict};

/// Shortest timeout of a call. WebSocket clients wait for their replies, so a busy owner's queue is long. A timeout would
/// open the link's breaker for all other requests too, and pings find a dead node without it.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The owner of a partition's WebRTC swarms, as this node sees it.
#[derive(Clone)]
pub(super) enum Owner {
    Here,
    Remote(Arc<Link>, Source),
}

impl Owner {
    /// Returns the hedge delay of a remote owner that is persistently late.
    pub(super) fn hedge_delay_if_suspected(&self) -> Option<Duration> {
        let Self::Remote(link, _) = self else { return None };
        link.is_suspected().then(|| link.hedge_delay())
    }

    /// Returns the node; `None` for this one.
    pub(super) fn node(&self) -> Option<&RemoteNode> {
        match self {
            Self::Here => None,
            Self::Remote(link, _) => Some(link.target()),
        }
    }

    pub(super) fn source(&self) -> Source {
        match self {
            Self::Here => Source::Primary,
            Self::Remote(_, source) => *source,
        }
    }
}

impl PartialEq for Owner {
    /// Compares the nodes and their incarnations, but not the links.
    fn eq(&self, other: &Self) -> bool {
        self.node() == other.node()
    }
}

/// Whether the owner may lack changes that were made under a lease.
pub(super) type IsBroken = Arc<AtomicBool>;

/// The incarnations of the nodes that have `announce.webtorrent` turned off.
type Abstainers = Arc<RwLock<HashMap<NodeId, u64>>>;

/// Chooses and calls owners.
pub(super) struct OwnerClient {
    pub(super) me: NodeId,
    pub(super) router: Router,
    pub(super) local: Arc<LocalOwner>,
    abstainers: Abstainers,
}

impl OwnerClient {
    pub(super) fn new(me: NodeId, router: Router, local: Arc<LocalOwner>) -> Self {
        Self { me, router, local, abstainers: Abstainers::default() }
    }

    /// Returns the first reachable holder of the partition, with the regions in an order that all nodes agree on. This
    /// node stands in if there is none.
    ///
    /// A node that is merely slow stays the owner, because nodes that disagreed about it would split swarms.
    pub(super) fn choose(&self, partition: Partition) -> Owner {
        let Some(routes) = self.router.routes() else { return Owner::Here };
        let table = &routes.table;
        let hasher = self.router.owners().hasher();
        let rank = |node: &NodeIndex| region_rank(table.node(*node).region.as_str(), partition, &hasher);
        let usable = |node: &NodeIndex| *node == table.me() || self.can_call(&routes, *node);
        let Some(node) = table.candidates(partition).iter().copied().filter(usable).min_by_key(rank) else {
            return Owner::Here;
        };
        let source = if table.is_in_own_region(node) { Source::Primary } else { Source::RemoteRegion };
        routes.remote(node).map_or(Owner::Here, |remote| Owner::Remote(remote.link.clone(), source))
    }

    /// Whether an owner that was chosen earlier can still be called.
    pub(super) fn is_usable(&self, owner: &Owner) -> bool {
        let (Owner::Remote(link, _), Some(routes)) = (owner, self.router.routes()) else { return true };
        let node = link.target();
        let is_same = |at: &NodeIndex| routes.table.node(*at).incarnation == node.incarnation;
        // The routes have another link if the node has changed its address.
        link.is_routable()
            && routes.table.index_of(&node.id).filter(is_same).is_some_and(|at| self.can_call(&routes, at))
    }

    fn can_call(&self, routes: &Routes, node: NodeIndex) -> bool {
        let Some(link) = routes.remote(node).map(|remote| &remote.link) else { return false };
        let RemoteNode { id, incarnation, .. } = link.target();
        link.is_routable()
            && !routes.table.crosses_residency_boundary(node)
            && self.abstainers.read().get(id) != Some(incarnation)
    }

    /// Forgets nodes that have left the cluster.
    pub(super) fn prune(&self) {
        if let Some(routes) = self.router.routes() {
            self.abstainers.write().retain(|node, _| routes.table.index_of(node).is_some());
        }
    }

    /// Returns how long to wait for a verdict.
    pub(super) fn timeout(&self, owner: &Owner) -> Duration {
        match (owner, self.router.cluster()) {
            (Owner::Remote(link, _), Some(cluster)) => link.timeout(cluster.request_timeout.max(CALL_TIMEOUT)),
            _ => CALL_TIMEOUT,
        }
    }

    /// Sends a command without blocking. An owner applies commands in the order in which they were sent.
    pub(super) fn send(&self, owner: &Owner, partition: Partition, command: Command, call: Call) {
        match owner {
            Owner::Here => {
                let reply = Box::new(move |verdict| call.finish(Ok(verdict)));
                self.local.send(self.me.clone(), partition, command, reply);
            }
            Owner::Remote(link, _) => {
                let request = WebTorrentRequest::Owner { partition: partition.0, command };
                let trace = call.trace.map(|context| (0, context));
                let call = RemoteCall { call: Some(call), link: link.clone(), abstainers: self.abstainers.clone() };
                link.send_traced(Class::Request, &request, trace.as_slice(), self.timeout(owner), Box::new(call));
            }
        }
    }
}

/// Awaits the verdict on a command. It has failed if it is dropped without one.
#[derive(Default)]
pub(super) struct Call {
    /// Set unless the call succeeds.
    pub(super) is_broken: Option<IsBroken>,
    pub(super) waiter: Option<oneshot::Sender<Result<Verdict, ErrorType>>>,
    pub(super) trace: Option<TraceContext>,
}

impl Call {
    fn finish(mut self, result: Result<Verdict, ErrorType>) {
        if let Some(is_broken) = self.is_broken.take()
            && matches!(result, Ok(Verdict::UnknownLease) | Err(_))
        {
            is_broken.store(true, Relaxed);
        }
        if let Some(waiter) = self.waiter.take() {
            // The client may have gone away.
            let _ = waiter.send(result);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(is_broken) = &self.is_broken {
            is_broken.store(true, Relaxed);
        }
    }
}

struct RemoteCall {
    call: Option<Call>,
    link: Arc<Link>,
    abstainers: Abstainers,
}

impl Completion for RemoteCall {
    type Reply = Verdict;

    fn reply(&mut self, verdict: Verdict, _last: bool) {
        if let Some(call) = self.call.take() {
            call.finish(Ok(verdict));
        }
    }

    fn failed(self: Box<Self>, error: LinkError) {
        if error == LinkError::Rejected(RejectReason::UnknownService) {
            let node = self.link.target();
            self.abstainers.write().insert(node.id.clone(), node.incarnation);
        }
        let error = match error {
            LinkError::Overloaded | LinkError::Rejected(RejectReason::Overloaded) => {
                ErrorType::Request(Reason::Overloaded)
            }
            other => self.link.error_type(other),
        };
        if let Some(call) = self.call {
            call.finish(Err(error));
        }
    }
}

/// Rendezvous hashing, so that the loss of a region moves only its own partitions.
fn region_rank(region: &str, partition: Partition, hasher: &KeyedHash) -> u64 {
    let seed = hasher.hash(region.as_bytes()) ^ u64::from(partition.0);
    hasher.hash(&seed.to_le_bytes())
}

#[cfg(test)]
mod frozen {
    use tidings_cluster::link::testing::rpc_format;
    use tidings_protocol::LocalNetworks;

    use super::*;
    use crate::owner::HostHash;

    #[test]
    fn region_ranks_and_host_hashes() {
        let hasher = KeyedHash::new(&[1; 16]);
        let mut text = format!("rank of eu for partition 7: {:016x}\n", region_rank("eu", Partition(7), &hasher));
        for client in ["192.0.2.1", "2001:db8:1:2::3", "10.0.0.1", "fd00::1"] {
            let host = LocalNetworks::new([]).host(client.parse().unwrap());
            let HostHash { prefix, id } = HostHash::new(host, &hasher);
            text += &format!("{client}: prefix {prefix:016x}, host {id:016x}\n");
        }
        rpc_format().assert_unchanged("webtorrent.txt", text);
    }
}
