//! Readiness checks: every listener serves announces, every owner responds, and the node is connected to its cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, join_all};
use serde::Serialize;
use tidings_api::MemberState;
use tidings_cluster::link::Links;
use tidings_cluster::{Conflict, NodeId};
use tidings_common::clock::Clock;
use tidings_config::Limits;
use tidings_protocol::{InfoHash, health_check};
use tidings_tracker::access::Access;
use tidings_tracker::frontend::http::ProxyRules;
use tidings_tracker::net::families;
use tidings_tracker::partition::{OwnerIndex, Route, SharedStatus};
use tidings_tracker::private::Private;
use tidings_tracker::router::Router;
use tokio::sync::watch;
use tokio::time::timeout;

use super::context::{Connectivity, Context};
use super::fanout::TtlCache;
use super::metrics::{limits_reached, totals};
use super::probe::{self, ProbeError, ProbeReply};

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TTL: Duration = Duration::from_secs(1);
/// Time without a working link after which this node counts as isolated. If the other nodes have merely stopped,
/// gossip detects that in half this time, and this node must stay ready for their clients.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default, Serialize)]
pub(super) struct ReadinessReport {
    /// Whether every check passed.
    pub ready: bool,
    checks: Vec<Check>,
    /// Capacity limits that the node has reached. A full node still serves announces, so it stays ready.
    limits_reached: Vec<String>,
    /// Faults between this node and others. They do not fail readiness by themselves: the last node must stay ready.
    network_faults: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Check {
    target: String,
    ok: bool,
    duration_millis: f64,
    error: Option<String>,
}

pub(super) struct Readiness {
    udp: Vec<SocketAddr>,
    http: Vec<SocketAddr>,
    proxies: ProxyRules,
    limits: Limits,
    router: Router,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    /// `None` on a standalone node.
    cluster: Option<ClusterCheck>,
    private: Option<Arc<Private>>,
    cache: TtlCache<ReadinessReport>,
}

impl Readiness {
    pub(crate) fn new(context: &Context) -> Self {
        Self {
            udp: context.addrs.udp.clone(),
            http: context.addrs.http.clone(),
            proxies: context.http.options.proxies.clone(),
            limits: context.settings.limits.clone(),
            router: context.router.clone(),
            access: context.udp.access.clone(),
            clock: context.clock.clone(),
            cluster: context.cluster.as_ref().map(|cluster| ClusterCheck {
                conflict: cluster.conflict.clone(),
                status: cluster.status.clone(),
                links: cluster.links.clone(),
                connectivity: cluster.connectivity.clone(),
                contact: parking_lot::Mutex::default(),
            }),
            private: context.http.private.clone(),
            cache: TtlCache::new(REPORT_TTL),
        }
    }

    /// Returns a report that is at most one second old. A stopping node is never ready.
    pub(crate) async fn report(&self, stopping: bool) -> Arc<ReadinessReport> {
        if stopping {
            let error = Some("the node is stopping".into());
            let check = Check { target: "node".into(), ok: false, duration_millis: 0.0, error };
            return Arc::new(ReadinessReport { ready: false, checks: vec![check], ..Default::default() });
        }
        self.cache.get(&*self.clock, self.run_checks()).await
    }

    async fn run_checks(&self) -> ReadinessReport {
        let mut checks: Vec<BoxFuture<'_, Check>> = Vec::new();
        for addr in probe_addrs(&self.udp) {
            checks.push(Box::pin(
                self.check(format!("udp://{addr}"), self.announced(probe::udp(addr, self.info_hash()))),
            ));
        }
        for addr in probe_addrs(&self.http) {
            let probe = probe::http(addr, self.info_hash(), &self.proxies);
            checks.push(Box::pin(self.check(format!("http://{addr}"), self.announced(probe))));
        }
        for owner in 0..self.router.owners().load().len() {
            let visit = async move { Ok(self.router.visit_owner(OwnerIndex(owner), |_, _| ()).await?) };
            checks.push(Box::pin(self.check(format!("owner {owner}"), visit)));
        }
        if let Some(cluster) = &self.cluster {
            let problem = cluster.problem(&self.router, self.clock.uptime());
            let part = async move { problem.map_or(Ok(()), |it| Err(ProbeError::Cluster(it))) };
            checks.push(Box::pin(self.check("cluster".into(), part)));
        }
        if let Some(private) = &self.private {
            let part = async { private.problem().map_or(Ok(()), |it| Err(ProbeError::Cluster(it.into()))) };
            checks.push(Box::pin(self.check("private mode".into(), part)));
        }
        let checks = join_all(checks).await;
        let limits_reached = limits_reached(&totals(&self.router.owners().load()), &self.limits);
        let network_faults = self.cluster.iter().flat_map(|it| it.connectivity.load().faults.clone()).collect();
        ReadinessReport { ready: checks.iter().all(|check| check.ok), checks, limits_reached, network_faults }
    }

    /// A private tracker serves only the health check swarms without a credential.
    fn info_hash(&self) -> InfoHash {
        if self.private.is_some() { health_check::info_hash(0) } else { probe::INFO_HASH }
    }

    /// A rejection counts as success if the access lists deny the probe's info hash.
    async fn announced(&self, probe: impl Future<Output = Result<ProbeReply, ProbeError>>) -> Result<(), ProbeError> {
        match probe.await? {
            ProbeReply::Announced => Ok(()),
            ProbeReply::Rejected(_) if !self.access.lists().permits(&self.info_hash()) => Ok(()),
            ProbeReply::Rejected(reason) => Err(ProbeError::Rejected(reason)),
        }
    }

    async fn check(&self, target: String, probe: impl Future<Output = Result<(), ProbeError>>) -> Check {
        let start = self.clock.uptime();
        // A probe's announces are forwarded like any others, possibly to another region.
        let limit = CHECK_TIMEOUT + self.router.distance_allowance(&self.info_hash());
        let result = timeout(limit, probe).await.unwrap_or(Err(ProbeError::Timeout(limit)));
        let elapsed = self.clock.uptime().saturating_sub(start);
        let duration_millis = elapsed.as_micros() as f64 / 1000.0;
        Check { target, ok: result.is_ok(), duration_millis, error: result.err().map(|error| error.to_string()) }
    }
}

struct ClusterCheck {
    conflict: watch::Receiver<Option<Conflict>>,
    status: Arc<SharedStatus>,
    links: Arc<Links>,
    connectivity: Arc<ArcSwap<Connectivity>>,
    contact: parking_lot::Mutex<Contact>,
}

impl ClusterCheck {
    /// Returns the reason why clients should use another node, if any.
    fn problem(&self, router: &Router, now: Duration) -> Option<String> {
        if let Some(conflict) = self.conflict.borrow().as_ref().filter(|conflict| conflict.is_outvoted()) {
            return Some(conflict.to_string());
        }
        let routes = router.routes()?;
        let table = &routes.table;
        let alive = table.indexes().filter(|node| table.node(*node).alive);
        let mut others = alive.filter_map(|node| routes.remote(node)).peekable();
        let connected = others.peek().is_none() || others.any(|remote| remote.link.is_routable());
        if self.contact.lock().is_isolated(connected || self.serves_all_others(), now) {
            return Some(
                "gossip works, but no other node responds to RPCs: check cluster.rpc_listen, the network between \
                 the nodes, and whether this node's certificate is revoked"
                    .into(),
            );
        }
        if let Some(reason) = &self.connectivity.load().unreachable {
            return Some(reason.clone());
        }
        let has_holder = |partition| !matches!(routes.next(partition, &[]), Route::NoHolder);
        let serves =
            if table.is_alone() { self.status.now.load().held > 0 } else { table.partitions().iter().any(has_holder) };
        (!serves).then(|| "this node holds no partitions yet and cannot reach a holder".into())
    }

    /// Whether all unreachable nodes hold nothing and forward their requests here, so that this node misses nothing.
    fn serves_all_others(&self) -> bool {
        let (status, inbound) = (self.status.now.load(), self.links.inbound_nodes());
        let mut others = status.members.iter().filter(|member| member.state == MemberState::Unreachable).peekable();
        others.peek().is_some() && others.all(|it| it.held == 0 && inbound.contains(&NodeId::from(it.id.as_str())))
    }
}

/// Link connectivity to the nodes that gossip reports alive, as observed by past checks.
#[derive(Clone, Copy, Debug, Default)]
enum Contact {
    /// No link has worked since startup, so this node may be missing data.
    #[default]
    Never,
    /// A link works, or there is no other live node.
    Now,
    /// No link has worked since the check at this uptime.
    LostAt(Duration),
}

impl Contact {
    /// Records the result of a check, and returns whether this node is isolated.
    fn is_isolated(&mut self, connected: bool, now: Duration) -> bool {
        *self = match *self {
            _ if connected => Self::Now,
            Self::Now => Self::LostAt(now),
            before => before,
        };
        match *self {
            Self::Never => true,
            Self::Now => false,
            Self::LostAt(then) => now.saturating_sub(then) > ISOLATION_TIMEOUT,
        }
    }
}

/// Returns the addresses for connecting to the node's own listeners. Wildcards of an address family that the host lacks
/// are skipped, unless there is no other address.
fn probe_addrs(addrs: &[SocketAddr]) -> Vec<SocketAddr> {
    let found: Vec<_> = addrs.iter().filter_map(|addr| families::connect_addr(*addr)).collect();
    if found.is_empty() { addrs.to_vec() } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolation_waits_for_failure_detection() {
        let mut contact = Contact::default();
        let mut is_isolated = |second, connected| contact.is_isolated(connected, Duration::from_secs(second));
        assert!(is_isolated(1, false) && is_isolated(30, false), "it has never reached another node");
        assert!(!is_isolated(31, true));
        // The timeout starts at the first failed check, not at the last successful one.
        assert!(!is_isolated(100, false) && !is_isolated(110, false));
        assert!(is_isolated(111, false));
        assert!(!is_isolated(112, true) && !is_isolated(113, false), "the timeout restarts");
    }
}
