//! Readiness checks: every listener serves announces, every owner responds, and no health condition forbids it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tidings_protocol::{InfoHash, health_check};
use tidings_tracker::net::families;
use tidings_tracker::partition::{OwnerIndex, query};
use tokio::time::timeout;

use super::audience::Confidential;
use super::context::Context;
use super::fanout::TtlCache;
use super::health;
use super::probe::{self, ProbeError};

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TTL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ReadinessReport {
    /// Whether every check passed.
    pub ready: bool,
    checks: Vec<Check>,
    /// Names of the node's conditions. Most do not fail readiness, because the last node must stay ready.
    conditions: BTreeSet<String>,
}

impl ReadinessReport {
    /// Returns the report as it would be if the node were not demoted.
    pub(crate) fn without_demotion(&self) -> Self {
        let mut report = self.clone();
        report.checks.retain(|check| check.target != "demoted");
        report.ready = report.checks.iter().all(|check| check.ok);
        report
    }
}

/// A check that a caller may exclude.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Excluded {
    /// For callers that replace an unready node, which would move its data.
    Demoted,
}

#[derive(Clone, Debug, Serialize)]
struct Check {
    target: String,
    ok: bool,
    duration_millis: f64,
    error: Option<String>,
}

pub(crate) struct Readiness {
    context: Arc<Context>,
    cache: TtlCache<ReadinessReport>,
}

impl Readiness {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, cache: TtlCache::new(REPORT_TTL) }
    }

    /// Returns a report that is at most one second old. A stopping node is never ready.
    pub(crate) async fn report(&self) -> Arc<ReadinessReport> {
        if self.context.is_stopping() {
            let error = Some("the node is stopping".into());
            let check = Check { target: "node".into(), ok: false, duration_millis: 0.0, error };
            return Arc::new(ReadinessReport { ready: false, checks: vec![check], ..Default::default() });
        }
        self.cache.get(&*self.context.clock, self.run_checks()).await
    }

    async fn run_checks(&self) -> ReadinessReport {
        let mut checks: Vec<BoxFuture<'_, Check>> = Vec::new();
        for addr in probe_addrs(&self.context.addrs.udp) {
            checks.push(Box::pin(
                self.check(format!("udp://{addr}"), self.announced(probe::udp(addr, self.info_hash()))),
            ));
        }
        for addr in probe_addrs(&self.context.addrs.http) {
            let probe = probe::http(addr, self.info_hash(), &self.context.http.options.proxies);
            checks.push(Box::pin(self.check(format!("http://{addr}"), self.announced(probe))));
        }
        for owner in 0..self.context.router.owners().load().len() {
            let ping = async move { Ok(self.context.router.ask_owner(OwnerIndex(owner), query::ping()).await?) };
            checks.push(Box::pin(self.check(format!("owner {owner}"), ping)));
        }
        let mut checks = join_all(checks).await;
        let mut conditions = BTreeSet::new();
        for mut condition in health::conditions(&self.context) {
            // Anybody may read this report.
            condition.withhold();
            conditions.insert(condition.name.clone());
            if condition.unready {
                checks.push(Check {
                    target: condition.name,
                    ok: false,
                    duration_millis: 0.0,
                    error: Some(condition.cause),
                });
            }
        }
        ReadinessReport { ready: checks.iter().all(|check| check.ok), checks, conditions }
    }

    /// A private tracker serves only the health check swarms without a credential.
    fn info_hash(&self) -> InfoHash {
        if self.context.users.is_some() { health_check::info_hash(0) } else { probe::INFO_HASH }
    }

    /// A rejection counts as success if the access lists deny the probe's info hash.
    async fn announced(&self, probe: impl Future<Output = Result<(), ProbeError>>) -> Result<(), ProbeError> {
        match probe.await {
            Err(ProbeError::Rejected(_)) if !self.context.http.access.lists().permits(&self.info_hash()) => Ok(()),
            result => result,
        }
    }

    async fn check(&self, target: String, probe: impl Future<Output = Result<(), ProbeError>>) -> Check {
        let start = self.context.clock.uptime();
        // A probe's announces are forwarded like any others, possibly to another region.
        let limit = CHECK_TIMEOUT + self.context.router.distance_allowance(&self.info_hash());
        let result = timeout(limit, probe).await.unwrap_or(Err(ProbeError::Timeout(limit)));
        let elapsed = self.context.clock.uptime().duration_since(start);
        let duration_millis = elapsed.as_micros() as f64 / 1000.0;
        Check { target, ok: result.is_ok(), duration_millis, error: result.err().map(|error| error.to_string()) }
    }
}

/// Returns the addresses for connecting to the node's own listeners. Wildcards of an address family that the host lacks
/// are skipped, unless there is no other address.
fn probe_addrs(addrs: &[SocketAddr]) -> Vec<SocketAddr> {
    let found: Vec<_> = addrs.iter().filter_map(|addr| families::connect_addr(*addr)).collect();
    if found.is_empty() { addrs.to_vec() } else { found }
}
