//! Readiness: whether the node answers announces at every address, each of its owners responds, and it is part of its
//! cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde::Serialize;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::context::Context;
use super::metrics::{limits_reached, totals};
use super::probe::{self, Answer, ProbeError};
use crate::access::Access;
use crate::frontend::http::ProxyRules;
use crate::net::families;
use crate::partition::{OwnerIndex, Route, SharedStatus};
use crate::router::Router;
use tidings_cluster::Conflict;
use tidings_common::clock::Clock;
use tidings_common::config::Limits;

/// How long each check may take.
const DEADLINE: Duration = Duration::from_secs(1);
/// How long a report is reused, so that frequent polling costs nothing.
const FRESH: Duration = Duration::from_secs(1);
/// How long no other node may answer before this one counts as cut off from them. If they have merely stopped, gossip notices it
/// in half that time, and this node is to serve their clients meanwhile.
const CUT_OFF: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// Whether every check passed.
    pub ready: bool,
    checks: Vec<Check>,
    /// Limits that the node has reached, so that it stores no new swarms or peers. It still answers, so it is ready.
    limits_reached: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Check {
    target: String,
    ok: bool,
    millis: f64,
    error: Option<String>,
}

/// Runs the checks.
pub(super) struct Readiness {
    udp: Vec<SocketAddr>,
    http: Vec<SocketAddr>,
    proxies: ProxyRules,
    limits: Limits,
    router: Router,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    /// `None` for a node without a cluster.
    cluster: Option<InCluster>,
    /// The last report and the uptime when it was complete. Locked during the checks, so that they never run twice at once.
    last: Mutex<Option<(Duration, Arc<Report>)>>,
}

impl Readiness {
    pub fn new(context: &Context) -> Self {
        Self {
            udp: context.addrs.udp.clone(),
            http: context.addrs.http.clone(),
            proxies: context.http.options.proxies.clone(),
            limits: context.settings.limits.clone(),
            router: context.router.clone(),
            access: context.udp.access.clone(),
            clock: context.clock.clone(),
            cluster: context.cluster.as_ref().map(|cluster| InCluster {
                conflict: cluster.conflict.clone(),
                status: cluster.status.clone(),
                contact: parking_lot::Mutex::default(),
            }),
            last: Mutex::new(None),
        }
    }

    /// A report at most a second old. A node that is stopping is not ready, whatever it still answers.
    pub async fn report(&self, stopping: bool) -> Arc<Report> {
        if stopping {
            let error = Some("the node is stopping".into());
            let check = Check { target: "node".into(), ok: false, millis: 0.0, error };
            return Arc::new(Report { ready: false, checks: vec![check], limits_reached: Vec::new() });
        }
        let mut last = self.last.lock().await;
        if let Some((made, report)) = &*last
            && self.clock.uptime().saturating_sub(*made) < FRESH
        {
            return report.clone();
        }
        let report = Arc::new(self.make().await);
        *last = Some((self.clock.uptime(), report.clone()));
        report
    }

    async fn make(&self) -> Report {
        let mut checks: Vec<BoxFuture<'_, Check>> = Vec::new();
        for addr in reached(&self.udp) {
            checks.push(Box::pin(self.check(format!("udp://{addr}"), self.announced(probe::udp(addr)))));
        }
        for addr in reached(&self.http) {
            let probe = probe::http(addr, &self.proxies);
            checks.push(Box::pin(self.check(format!("http://{addr}"), self.announced(probe))));
        }
        for owner in 0..self.router.owners().load().len() {
            let visit = async move { Ok(self.router.visit_owner(OwnerIndex(owner), |_, _| ()).await?) };
            checks.push(Box::pin(self.check(format!("owner {owner}"), visit)));
        }
        if let Some(cluster) = &self.cluster {
            let trouble = cluster.trouble(&self.router, self.clock.uptime());
            let part = async move { trouble.map_or(Ok(()), |it| Err(ProbeError::Cluster(it))) };
            checks.push(Box::pin(self.check("cluster".into(), part)));
        }
        let checks = join_all(checks).await;
        let limits_reached = limits_reached(&totals(&self.router.owners().load()), &self.limits);
        Report { ready: checks.iter().all(|check| check.ok), checks, limits_reached }
    }

    /// A refusal is the right answer when the access list does not permit the info hash of the probes.
    async fn announced(&self, probe: impl Future<Output = Result<Answer, ProbeError>>) -> Result<(), ProbeError> {
        match probe.await? {
            Answer::Announced => Ok(()),
            Answer::Refused(_) if !self.access.lists().permits(&probe::INFO_HASH) => Ok(()),
            Answer::Refused(reason) => Err(ProbeError::Refused(reason)),
        }
    }

    async fn check(&self, target: String, probe: impl Future<Output = Result<(), ProbeError>>) -> Check {
        let start = self.clock.uptime();
        let result = timeout(DEADLINE, probe).await.unwrap_or(Err(ProbeError::NoAnswer(DEADLINE)));
        let took = self.clock.uptime().saturating_sub(start);
        let millis = took.as_micros() as f64 / 1000.0;
        Check { target, ok: result.is_ok(), millis, error: result.err().map(|error| error.to_string()) }
    }
}

/// The node's part in its cluster.
struct InCluster {
    conflict: watch::Receiver<Option<Conflict>>,
    status: Arc<SharedStatus>,
    contact: parking_lot::Mutex<Contact>,
}

impl InCluster {
    /// Why clients should ask another node, if they should.
    fn trouble(&self, router: &Router, now: Duration) -> Option<String> {
        if let Some(conflict) = self.conflict.borrow().as_ref().filter(|conflict| conflict.is_outvoted()) {
            return Some(conflict.to_string());
        }
        let routes = router.routes()?;
        let table = &routes.table;
        let alive = table.indexes().filter(|node| table.node(*node).alive);
        let mut others = alive.filter_map(|node| routes.peer(node)).peekable();
        let in_touch = others.peek().is_none() || others.any(|peer| peer.link.is_routable());
        if self.contact.lock().is_cut_off(in_touch, now) {
            return Some(
                "no other node answers at its link address, although gossip arrives: check cluster.link and the network \
                 between the nodes"
                    .into(),
            );
        }
        let answers = |partition| !matches!(routes.next(partition, &[]), Route::NoHolder);
        let serves =
            if table.is_alone() { self.status.now.load().held > 0 } else { table.partitions().iter().any(answers) };
        (!serves).then(|| "this node holds no partitions yet, and reaches no node that does".into())
    }
}

/// What the checks have found so far: whether any of the nodes that gossip reports alive answers at its link address.
#[derive(Clone, Copy, Debug, Default)]
enum Contact {
    /// None has answered since this node started, so it may lack what they have.
    #[default]
    Never,
    /// One answers, or there is no other.
    Now,
    /// None has answered since a check at this uptime.
    LostAt(Duration),
}

impl Contact {
    /// Notes what a check has found. Returns whether this node is cut off.
    fn is_cut_off(&mut self, in_touch: bool, now: Duration) -> bool {
        *self = match *self {
            _ if in_touch => Self::Now,
            Self::Now => Self::LostAt(now),
            before => before,
        };
        match *self {
            Self::Never => true,
            Self::Now => false,
            Self::LostAt(then) => now.saturating_sub(then) > CUT_OFF,
        }
    }
}

/// The addresses at which this host reaches its own sockets. A wildcard address of a family that the host does not have is
/// left out, unless there is no other.
fn reached(addrs: &[SocketAddr]) -> Vec<SocketAddr> {
    let found: Vec<_> = addrs.iter().filter_map(|addr| families::reached(*addr)).collect();
    if found.is_empty() { addrs.to_vec() } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_cut_off_only_after_gossip_had_time_to_notice_that_the_others_stopped() {
        let mut contact = Contact::default();
        let mut is_cut_off = |second, in_touch| contact.is_cut_off(in_touch, Duration::from_secs(second));
        assert!(is_cut_off(1, false) && is_cut_off(30, false), "it has never reached another node");
        assert!(!is_cut_off(31, true));
        // However long ago the last check was.
        assert!(!is_cut_off(100, false) && !is_cut_off(110, false));
        assert!(is_cut_off(111, false));
        assert!(!is_cut_off(112, true) && !is_cut_off(113, false), "the time starts again");
    }
}
