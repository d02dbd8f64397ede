//! Tracker health checks for the edge agents.

use std::time::Duration;

use rand::rngs::StdRng;
use tidings_common::clock::Clock;
use tidings_protocol::client::TrackerUrl;

use crate::error::ProbeError;
use crate::round::Round;
use crate::spec::{Limits, Spec, TrustError, client_config};
use crate::target::{Phase, TargetProbe};

/// Checks a tracker with one announce and one scrape at each of its URLs.
pub struct Checker {
    spec: Spec,
    random: StdRng,
}

/// A failed health check.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// Summary of all failed phases.
    #[error("{0}")]
    Failed(String),
    #[error("response from node {actual}, expected {expected}")]
    WrongNode { actual: String, expected: String },
    #[error("{url} did not identify its node")]
    Unidentified { url: String },
}

impl Checker {
    /// Creates a checker that applies `timeout` to each request.
    ///
    /// # Errors
    /// Fails if a target uses HTTPS and TLS cannot be configured.
    pub fn new(targets: Vec<TrackerUrl>, timeout: Duration, random: StdRng) -> Result<Self, TrustError> {
        // The certificate is issued for the public name, which these URLs may not use. `tidings probe` verifies it.
        let any_https = targets.iter().any(|target| target.scheme.is_tls());
        let spec = Spec {
            tls: any_https.then(|| client_config(None, true)).transpose()?,
            ..Spec::new(targets, Limits { timeout, slow: timeout, replication: timeout })
        };
        Ok(Self { spec: spec.into_health_check(), random })
    }

    /// Checks all URLs concurrently.
    ///
    /// # Errors
    /// Fails if any URL fails or is not served by the node with id `node`.
    pub async fn check(&mut self, node: &str, clock: &dyn Clock) -> Result<(), CheckError> {
        for (url, nodes) in self.probe(clock).await? {
            if let Some(actual) = nodes.iter().find(|actual| *actual != node) {
                return Err(CheckError::WrongNode { actual: actual.clone(), expected: node.to_owned() });
            }
            if nodes.is_empty() {
                return Err(CheckError::Unidentified { url });
            }
        }
        Ok(())
    }

    /// Checks all URLs concurrently, accepting responses from any node.
    ///
    /// # Errors
    /// Fails if any URL fails.
    pub async fn check_any(&mut self, clock: &dyn Clock) -> Result<(), CheckError> {
        self.probe(clock).await.map(|_| ())
    }

    /// Runs one round and returns each URL with the ids of the nodes that served it.
    async fn probe(&mut self, clock: &dyn Clock) -> Result<Vec<(String, Vec<String>)>, CheckError> {
        let mut round = Round::resolve(&self.spec, clock, &mut self.random).await;
        round.run().await;
        let (passed, summary) = round.verdict();
        let nodes = |probe: &TargetProbe<'_>| {
            let nodes = probe.session.iter().flat_map(|session| &session.nodes).map(|by| by.node.clone());
            (probe.url.to_string(), nodes.collect())
        };
        let nodes = round.probes.iter().map(nodes).collect();
        // Cleaning up on an unresponsive target would delay failover by another timeout.
        let timed_out = |phase: &Phase| matches!(phase.failed, Some(ProbeError::Timeout(_)));
        round.probes.retain(|probe| !probe.report.phases.iter().any(timed_out));
        round.stop(true).await;
        if passed { Ok(nodes) } else { Err(CheckError::Failed(summary)) }
    }
}
