//! Checks again and again whether a tracker serves clients.

use std::time::Duration;

use anyhow::Context;
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};

use super::args::{Limits, Output, Spec};
use super::reason::Reason;
use super::round::Round;
use super::target::{Phase, TargetProbe};
use super::trust;
use tidings_common::clock::Clock;
use tidings_protocol::client::{Scheme, TrackerUrl};

/// Checks some URLs of one tracker by an announce and a scrape at each.
pub struct Checker {
    spec: Spec,
    random: StdRng,
}

impl Checker {
    /// Each answer may take as long as `timeout`.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new(targets: Vec<TrackerUrl>, timeout: Duration) -> anyhow::Result<Self> {
        // The certificate is for the name that clients use, which may not be in these URLs; `tidings probe` checks it.
        let any_https = targets.iter().any(|target| target.scheme == Scheme::Https);
        let tls = any_https.then(|| trust::client_config(None, true)).transpose()?;
        let limits = Limits { timeout, slow: timeout, replication: timeout };
        let spec = Spec {
            targets,
            address: None,
            only_connect: false,
            only_scrape: true,
            // It still serves clients, and all sites of a cluster can be full at once.
            may_be_full: true,
            limits,
            independent: true,
            // For clients, a stale answer is better than none.
            allow_stale: true,
            family: None,
            tls,
            trace: false,
            every: None,
            count: None,
            output: Output::Quiet,
            service: None,
        };
        let random = StdRng::try_from_rng(&mut SysRng).context("the system has no random numbers")?;
        Ok(Self { spec, random })
    }

    /// Checks all URLs at once.
    ///
    /// # Errors
    /// Why clients are not served, or that a node other than `node` answers.
    pub async fn check(&mut self, node: &str, clock: &dyn Clock) -> Result<(), String> {
        for (url, nodes) in self.answered(clock).await? {
            if let Some(other) = nodes.iter().find(|answered| *answered != node) {
                return Err(format!("node {other} answers instead of {node}"));
            }
            if nodes.is_empty() {
                return Err(format!("{url} does not say which node answers"));
            }
        }
        Ok(())
    }

    /// The same, whichever nodes answer.
    ///
    /// # Errors
    /// Why clients are not served.
    pub async fn check_any(&mut self, clock: &dyn Clock) -> Result<(), String> {
        self.answered(clock).await.map(|_| ())
    }

    /// Which nodes have answered at each URL, as far as they say who they are.
    async fn answered(&mut self, clock: &dyn Clock) -> Result<Vec<(String, Vec<String>)>, String> {
        let mut round = Round::new(&self.spec, clock, &mut self.random);
        round.run().await;
        let (passed, text) = round.verdict();
        let nodes = |probe: &TargetProbe<'_>| {
            let nodes = probe.session.iter().flat_map(|session| &session.nodes).map(|by| by.node.clone());
            (probe.url.to_string(), nodes.collect())
        };
        let nodes = round.probes.iter().map(nodes).collect();
        // Waiting again for one that does not answer would delay the verdict.
        let is_silent = |phase: &Phase| matches!(phase.failed, Some(Reason::NoAnswer(_)));
        round.probes.retain(|probe| !probe.report.phases.iter().any(is_silent));
        round.stop(true).await;
        if passed { Ok(nodes) } else { Err(text) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::sleep;

    use super::*;
    use tidings_common::clock::SystemClock;
    use tidings_common::config::Settings;
    use tidings_node::ops::ApiClient;
    use tidings_node::server::Node;

    /// Longer than any answer takes on a busy machine.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// A node called a, with a cap on its peers, and its URLs.
    async fn node(peers: usize) -> (Node, [String; 2]) {
        let mut settings = Settings::default();
        let free = "127.0.0.1:0".parse().unwrap();
        (settings.node.id, settings.limits.peers) = ("a".into(), peers);
        (settings.announce.udp, settings.announce.http) = (vec![free], vec![free]);
        (settings.announce.threads, settings.ops.listen) = (1, Some(free));
        let node = Node::start(settings, Arc::new(SystemClock::start()), None).await.unwrap();
        let urls = [format!("udp://{}", node.addrs().udp[0]), format!("http://{}/announce", node.addrs().http[0])];
        (node, urls)
    }

    fn checker(urls: &[&str]) -> Checker {
        Checker::new(urls.iter().map(|url| url.parse().unwrap()).collect(), PATIENCE).unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_full_tracker_serves_clients() {
        let (node, urls) = node(1).await;
        // The first check leaves a tombstone, so no other peer fits in.
        for url in [&urls[0], &urls[0], &urls[1]] {
            assert_eq!(checker(&[url]).check("a", &SystemClock::start()).await, Ok(()));
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn peers_are_stopped_when_another_url_fails() {
        let (node, urls) = node(0).await;
        // Nothing listens at port 1 of this address.
        let failed = checker(&[&urls[0], "http://127.0.0.1:1/announce"]).check("a", &SystemClock::start()).await;
        assert!(failed.unwrap_err().contains("unreachable"));
        let ops = ApiClient::new(&node.addrs().ops.unwrap().to_string(), None);
        let stopped = async {
            while ops.get::<serde_json::Value>("/api/v1/node").await.unwrap()["peers"]["ipv4"]["stopped"] != 1 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(PATIENCE, stopped).await.unwrap();
        node.stop().await;
    }
}
