//! Probes every node of a cluster over every transport.

mod names;
mod plan;
mod report;

use std::net::SocketAddr;

use futures_util::{StreamExt, stream};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::Value;
use tidings_common::clock::Clock;
use tidings_protocol::client::{Scheme, TrackerUrl};
use tokio_util::sync::CancellationToken;

use self::names::CertificateNames;
pub use self::plan::Nodes;
use self::plan::{Endpoint, Skip};
use crate::loss::{Loss, socket_to};
use crate::report::{losses, target};
use crate::round::Round;
use crate::spec::Spec;
use crate::target::TargetProbe;

const MAX_CONCURRENT_PROBES: usize = 32;

/// One probe of each node over each transport that any node offers, and its results.
pub struct Survey<'a> {
    nodes: &'a Nodes,
    checks: Vec<Check<'a>>,
    /// Only the swarms of health checks were used, although a full probe was asked for.
    is_reduced: bool,
}

/// The result for one endpoint.
struct Check<'a> {
    endpoint: Endpoint<'a>,
    grade: Grade,
    /// Empty if the grade is [`Grade::Ok`].
    detail: String,
    loss: Option<Loss>,
    /// As for a target of a [`Round`]; null if it was skipped.
    json: Value,
}

/// In ascending order of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Skipped,
    Ok,
    Lossy,
    Failed,
}

impl<'a> Survey<'a> {
    /// Probes `nodes` with the limits and options of `template`. Returns `None` if cancelled; announced peers are
    /// stopped either way.
    pub async fn execute(
        nodes: &'a Nodes,
        template: &Spec,
        clock: &dyn Clock,
        random: &mut StdRng,
        cancel: &CancellationToken,
    ) -> Option<Self> {
        let is_reduced = nodes.serve_only_known_torrents() && !template.health_check;
        let mut spec = template.clone();
        if is_reduced {
            spec = Spec { allow_stale: template.allow_stale, ..spec.into_health_check() };
        }
        let mut endpoints = nodes.endpoints(spec.family);
        for endpoint in &mut endpoints {
            if let Err(skip) = check_vantage(endpoint, &spec).await {
                endpoint.addr = Err(skip);
            }
        }
        let names = cancel.run_until_cancelled(CertificateNames::fetch(&endpoints, spec.limits.timeout)).await?;
        let checks = endpoints.into_iter().map(|endpoint| {
            let name = names.of(endpoint.node).filter(|_| endpoint.scheme.is_tls());
            Check::execute(endpoint, name, &spec, clock, StdRng::from_rng(random), cancel)
        });
        let checks: Vec<_> = stream::iter(checks).buffered(MAX_CONCURRENT_PROBES).collect().await;
        let checks: Vec<Check<'a>> = checks.into_iter().collect::<Option<_>>()?;
        Some(Self { nodes, checks, is_reduced })
    }
}

/// Checks that a probe from this host says something about the endpoint.
async fn check_vantage(endpoint: &Endpoint<'_>, spec: &Spec) -> Result<(), Skip> {
    let socket = socket_to(endpoint.addr.clone()?).await;
    let source = socket.and_then(|socket| socket.local_addr()).map_err(|_| Skip::NoRoute)?.ip();
    let mut proxies = endpoint.node.listeners.iter().flat_map(|listeners| &listeners.trusted_proxies);
    if endpoint.scheme != Scheme::Udp && proxies.any(|network| network.contains(&source)) {
        return Err(Skip::TrustedProxy);
    }
    if endpoint.scheme.is_tls() && spec.tls.is_none() {
        return Err(Skip::NoRoots);
    }
    Ok(())
}

/// Returns the URL of a listener, with the `name` of its certificate if that is a valid host.
fn url(scheme: Scheme, name: Option<&str>, addr: SocketAddr) -> Option<TrackerUrl> {
    let scheme = scheme.as_str();
    let named = name.and_then(|name| format!("{scheme}://{name}:{}", addr.port()).parse().ok());
    // Without the zone, which URLs cannot have.
    named.or_else(|| format!("{scheme}://{}", SocketAddr::new(addr.ip(), addr.port())).parse().ok())
}

impl<'a> Check<'a> {
    async fn execute(
        endpoint: Endpoint<'a>,
        name: Option<String>,
        template: &Spec,
        clock: &dyn Clock,
        mut random: StdRng,
        cancel: &CancellationToken,
    ) -> Option<Self> {
        let addr = match endpoint.addr.clone() {
            Ok(addr) => addr,
            Err(skip) => return Some(Self::skipped(endpoint, &skip)),
        };
        let Some(url) = url(endpoint.scheme, name.as_deref(), addr) else {
            return Some(Self::skipped(endpoint, &Skip::NoAddress));
        };
        let spec = Spec { targets: vec![url], address: Some(addr), independent: true, ..template.clone() };
        let round = Round::execute(&spec, clock, &mut random, cancel).await?;
        Some(Self::judge(endpoint, round.probes.first()?))
    }

    fn skipped(endpoint: Endpoint<'a>, skip: &Skip) -> Self {
        Self { endpoint, grade: Grade::Skipped, detail: skip.to_string(), loss: None, json: Value::Null }
    }

    fn judge(endpoint: Endpoint<'a>, probe: &TargetProbe<'_>) -> Self {
        let node = endpoint.node;
        // Several nodes listen on a floating or anycast address.
        if let Some(other) = probe.session.iter().flat_map(|session| &session.nodes).find(|it| it.node != node.id) {
            return Self::skipped(endpoint, &Skip::OtherNode(other.node.clone()));
        }
        let mut check =
            Self { endpoint, grade: Grade::Ok, detail: String::new(), loss: probe.report.loss, json: target(probe) };
        if let Some((phase, error)) = probe.report.failures().next() {
            check.grade = Grade::Failed;
            check.detail = format!("{phase} at {}: {error}", probe.url);
            if node.listeners.is_some() && node.offered(check.endpoint.scheme, check.endpoint.family).next().is_none() {
                check.detail += &format!(" (other nodes offer this transport, but the settings of {} do not)", node.id);
            }
        } else if probe.report.unanswered() > 0 {
            check.grade = Grade::Lossy;
            check.detail = losses(probe);
        }
        check
    }

    fn has_passed(&self) -> bool {
        matches!(self.grade, Grade::Ok | Grade::Lossy)
    }
}
