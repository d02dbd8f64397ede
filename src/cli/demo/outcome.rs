//! The outcome of an action and the status of the demo, as data and as text.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::output::columns;
use crate::top::{NodeView, View};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// What was done, as a sentence.
    pub action: String,
    /// Until every running node saw the cluster as it is now and (except after a kill, pause or cut) held all its partitions.
    /// `None` if that took too long.
    pub noticed_seconds: Option<f64>,
    /// What clients of all regions saw since the action began.
    pub clients: Seen,
    /// `None` if a node did not answer.
    pub peers: Option<Peers>,
    /// Replies since the demo began that were sent before a replica had the peer, because it took too long.
    pub unreplicated_replies: u64,
}

/// What clients saw in a period of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub seconds: f64,
    /// Correct answers.
    pub answers: u64,
    /// Requests that no node of the region answered correctly in time.
    pub errors: u64,
    /// Requests that went to the next node because one did not answer in time.
    pub resent: u64,
    /// From when a request was due until its answer.
    pub slowest_seconds: f64,
}

/// Peers whose announce was acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peers {
    pub acknowledged: u64,
    /// Those that the nodes of their region no longer return.
    pub missing: u64,
}

/// How the demo is doing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Status {
    /// The process of the demo.
    pub pid: u32,
    pub announce_urls: Vec<String>,
    pub ops_urls: Vec<String>,
    /// Regions that are cut off.
    pub cut: Vec<String>,
    /// Nodes that were killed or have ended.
    pub stopped: Vec<String>,
    pub paused: Vec<String>,
    /// Since the clients started.
    pub clients: Seen,
    pub cluster: View,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.noticed_seconds {
            Some(seconds) => writeln!(f, "{} All nodes that run agreed after {seconds:.1} s.", self.action)?,
            None => writeln!(f, "{} Not all nodes that run agree yet.", self.action)?,
        }
        write!(f, "  Clients since then: {}", self.clients)?;
        match self.peers {
            Some(Peers { acknowledged, missing }) => {
                write!(f, "; {missing} of {acknowledged} acknowledged peers missing.")?;
                let unreplicated = self.unreplicated_replies;
                if missing > 0 && unreplicated > 0 {
                    write!(f, " This machine is so busy that {unreplicated} replies did not wait for a replica.")?;
                }
                Ok(())
            }
            None => write!(f, "; whether peers are missing is not known, as a node did not answer."),
        }
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { answers, errors, resent, slowest_seconds, .. } = self;
        write!(
            f,
            "{answers} answers, {errors} errors, {resent} sent again, slowest reply {:.0} ms",
            slowest_seconds * 1e3
        )
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&table(&self.cluster))?;
        for (what, which) in [("cut off", &self.cut), ("stopped", &self.stopped), ("paused", &self.paused)] {
            if !which.is_empty() {
                writeln!(f, "{what}: {}", which.join(", "))?;
            }
        }
        write!(f, "Clients in {:.0} s: {}", self.clients.seconds, self.clients)
    }
}

/// The columns of the table of nodes.
pub(super) const HEAD: [&str; 6] = ["NODE", "REGION", "STATE", "ANNOUNCES/S", "PEERS", "HELD"];

/// A row for each node; a dash for what is not known.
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

fn table(view: &View) -> String {
    columns(&HEAD, &rows(view))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_says_what_clients_saw() {
        let clients = Seen { seconds: 3.0, answers: 900, errors: 0, resent: 4, slowest_seconds: 0.1204 };
        let mut outcome = Outcome {
            action: "eu-1 was killed.".into(),
            noticed_seconds: Some(0.52),
            clients,
            peers: Some(Peers { acknowledged: 6000, missing: 0 }),
            unreplicated_replies: 7,
        };
        assert_eq!(
            outcome.to_string(),
            "eu-1 was killed. All nodes that run agreed after 0.5 s.\n  Clients since then: 900 answers, 0 errors, 4 sent again, \
             slowest reply 120 ms; 0 of 6000 acknowledged peers missing."
        );
        outcome.peers = Some(Peers { acknowledged: 6000, missing: 5 });
        assert!(
            outcome
                .to_string()
                .ends_with("missing. This machine is so busy that 7 replies did not wait for a replica.")
        );
        (outcome.noticed_seconds, outcome.peers) = (None, None);
        assert!(outcome.to_string().contains("Not all nodes that run agree yet."));
        assert!(outcome.to_string().ends_with("is not known, as a node did not answer."));
    }
}
