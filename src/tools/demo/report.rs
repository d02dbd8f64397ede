//! Action reports and demo status, as JSON and text.

use std::fmt;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use super::view::{NodeView, View};
use crate::output::columns;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActionReport {
    /// A sentence describing the action.
    pub action: String,
    pub convergence: Convergence,
    /// Statistics of all regions since the action started.
    pub clients: ClientStats,
    /// `None` if a node did not respond to the census, or the tracker is private.
    pub peers: Option<PeerCounts>,
    /// `None` if a node did not report the totals, or the tracker is public.
    pub credit: Option<CreditCounts>,
}

/// Whether all active nodes reached the correct membership and, except after a kill, pause or cut, all their partitions.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Convergence {
    Reached {
        seconds: f64,
    },
    TimedOut,
    /// The action changes neither.
    NotNeeded,
}

/// Client statistics over a time window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientStats {
    pub seconds: f64,
    /// Valid responses.
    pub responses: u64,
    /// Requests that failed after all retries.
    pub errors: u64,
    /// Retransmissions after a timeout.
    pub retries: u64,
    /// Measured from the scheduled send time.
    pub max_latency_seconds: f64,
}

/// Peers whose announce was acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCounts {
    pub acknowledged: u64,
    /// Acknowledged peers that their region no longer returns.
    pub missing: u64,
}

/// Uploads that a private tracker has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditCounts {
    pub acknowledged_bytes: u64,
    /// Acknowledged bytes that the totals in the user's region lack.
    pub missing_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    pub pid: u32,
    pub announce_urls: Vec<String>,
    pub admin_urls: Vec<String>,
    /// Regions that are cut off.
    pub cut: Vec<String>,
    /// Nodes that were killed or have exited.
    pub stopped: Vec<String>,
    pub paused: Vec<String>,
    pub slow: Vec<String>,
    /// Since the clients started.
    pub clients: ClientStats,
    pub cluster: View,
}

impl Status {
    /// Returns each kind of fault with the regions or nodes that have it.
    pub(super) fn faults(&self) -> [(&'static str, &[String]); 4] {
        [("cut off", &self.cut), ("stopped", &self.stopped), ("paused", &self.paused), ("slow", &self.slow)]
    }
}

impl fmt::Display for ActionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.convergence {
            Convergence::Reached { seconds } => {
                writeln!(f, "{} The cluster converged in {seconds:.1} s.", self.action)?
            }
            Convergence::TimedOut => writeln!(f, "{} The cluster has not converged yet.", self.action)?,
            Convergence::NotNeeded => writeln!(f, "{}", self.action)?,
        }
        write!(f, "  Clients since then: {}", self.clients)?;
        if let Some(CreditCounts { acknowledged_bytes, missing_bytes }) = self.credit {
            let [missing, acknowledged] = [missing_bytes, acknowledged_bytes].map(ByteSize);
            return write!(f, "; {missing} of {acknowledged} of acknowledged upload credit missing.");
        }
        match self.peers {
            Some(PeerCounts { acknowledged, missing }) => {
                write!(f, "; {missing} of {acknowledged} acknowledged peers missing.")
            }
            None => write!(f, "; losses were not measured, because a node did not respond."),
        }
    }
}

impl fmt::Display for ClientStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { responses, errors, retries, max_latency_seconds, .. } = self;
        write!(
            f,
            "{responses} responses, {errors} errors, {retries} retries, max latency {:.0} ms",
            max_latency_seconds * 1e3
        )
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&columns(&HEADER, &rows(&self.cluster)))?;
        for (label, target) in self.faults() {
            if !target.is_empty() {
                writeln!(f, "{label}: {}", target.join(", "))?;
            }
        }
        write!(f, "Clients in {:.0} s: {}", self.clients.seconds, self.clients)
    }
}

pub(super) const HEADER: [&str; 6] = ["NODE", "REGION", "STATE", "ANNOUNCES/S", "PEERS", "HELD"];

/// Formats one row per node, with a dash for unknown values.
pub(super) fn rows(view: &View) -> Vec<[String; 6]> {
    let number = |value: Option<u64>| value.map_or("-".into(), |value| value.to_string());
    let row = |node: &NodeView| {
        [
            node.id.clone(),
            node.region.clone(),
            node.state_text(),
            node.announces_per_second.map_or("-".into(), |rate| format!("{rate:.0}")),
            number(node.peers),
            number(node.held),
        ]
    };
    view.nodes.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_action_report() {
        let clients = ClientStats { seconds: 3.0, responses: 900, errors: 0, retries: 4, max_latency_seconds: 0.1204 };
        let mut report = ActionReport {
            action: "eu-1 was killed.".into(),
            convergence: Convergence::Reached { seconds: 0.52 },
            clients,
            peers: Some(PeerCounts { acknowledged: 6000, missing: 0 }),
            credit: None,
        };
        assert_eq!(
            report.to_string(),
            "eu-1 was killed. The cluster converged in 0.5 s.\n  Clients since then: 900 responses, 0 errors, \
             4 retries, max latency 120 ms; 0 of 6000 acknowledged peers missing."
        );
        report.convergence = Convergence::NotNeeded;
        assert!(report.to_string().starts_with("eu-1 was killed.\n  Clients"));
        report.convergence = Convergence::TimedOut;
        report.peers = None;
        assert!(report.to_string().contains("The cluster has not converged yet."));
        assert!(report.to_string().ends_with("losses were not measured, because a node did not respond."));
    }
}
