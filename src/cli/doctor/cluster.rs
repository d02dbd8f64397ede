//! What running nodes say of themselves and of each other.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::Deserialize;

use super::report::{Check, Report};
use crate::ops_node::OpsNode;
use tidings_node::ops::{ApiClient, ClientError, ClusterStatus};

/// Clock differences that are worth a warning and an error, in seconds. From 60 on, nodes refuse each other.
const SKEW: f64 = 1.0;
const LARGE_SKEW: f64 = 30.0;

/// What one node says.
#[derive(Debug)]
pub struct NodeFacts {
    pub about: About,
    pub status: ClusterStatus,
}

/// The parts of `/api/v1/node` that matter here.
#[derive(Clone, Debug, Deserialize)]
pub struct About {
    pub version: String,
    pub snapshots: Option<Snapshots>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Snapshots {
    pub last: Option<LastSnapshot>,
    pub errors: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub struct LastSnapshot {
    pub age_seconds: u64,
}

#[derive(Debug, Default)]
pub struct ClusterFacts {
    /// The node of this host, or why it does not answer.
    pub own: Option<NodeFacts>,
    pub own_silence: String,
    /// Other nodes that were named.
    pub others: Vec<NodeFacts>,
    /// Operations addresses without an answer, and why.
    pub silent: Vec<(String, String)>,
}

impl ClusterFacts {
    pub async fn gather(own: Result<OpsNode, String>, others: &[OpsNode]) -> Self {
        let mut it = Self::default();
        match own {
            Err(silence) => it.own_silence = silence,
            Ok(OpsNode { client, address, .. }) => match ask(&client).await {
                Ok(node) => it.own = Some(node),
                Err(error) => it.own_silence = format!("no node answers at {address} ({error})"),
            },
        }
        for (other, answer) in others.iter().zip(join_all(others.iter().map(|other| ask(&other.client))).await) {
            match answer {
                Ok(node) => it.others.push(node),
                Err(error) => it.silent.push((other.address.clone(), error.to_string())),
            }
        }
        it
    }

    /// `snapshot_interval` in seconds.
    pub fn check(&self, snapshot_interval: u32, report: &mut Report) {
        let all: Vec<&NodeFacts> = self.own.iter().chain(&self.others).collect();
        for (ops, error) in &self.silent {
            report.skip(Check::Versions, format!("{ops} did not answer: {error}"));
        }
        match &self.own {
            None => {
                report.skip(Check::Clock, format!("against those of other nodes: {}", self.own_silence));
                report.skip(Check::Settings, &self.own_silence);
                report.skip(Check::Snapshot, &self.own_silence);
            }
            Some(own) => check_snapshot(&own.about, snapshot_interval, report),
        }
        check_versions(&all, report);
        check_settings(&all, report);
        check_clocks(&all, report);
    }
}

async fn ask(client: &ApiClient) -> Result<NodeFacts, ClientError> {
    Ok(NodeFacts { about: client.get("/api/v1/node").await?, status: client.cluster().await? })
}

fn check_versions(all: &[&NodeFacts], report: &mut Report) {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in all {
        versions.entry(&node.about.version).or_default().push(&node.status.node);
    }
    if versions.len() > 1 {
        let list: Vec<_> =
            versions.iter().map(|(version, nodes)| format!("{version} on {}", nodes.join(", "))).collect();
        report.warning(
            Check::Versions,
            format!("the nodes run different versions: {}", list.join("; ")),
            "That is meant for the time of an upgrade only; new features stay off until the last node has them.",
            "upgrade the others, one at a time: tidings leave, install, start, wait for tidings status".into(),
        );
    }
    if let [only] = all {
        let members = only.status.cluster.as_ref().map_or(0, |cluster| cluster.members.len());
        if members > 1 {
            report.skip(Check::Versions, "of the other nodes: name them with --ops to compare");
        }
    }
}

fn check_settings(all: &[&NodeFacts], report: &mut Report) {
    for node in all {
        if let Some(conflict) = &node.status.conflict {
            report.error(
                Check::Settings,
                format!("{} says: {conflict}", node.status.node),
                "Nodes that disagree are not in one cluster, and their clients do not find each other.",
                "compare `tidings config --config FILE` of both nodes, make them equal, and restart the wrong one"
                    .into(),
            );
        }
    }
}

fn check_clocks(all: &[&NodeFacts], report: &mut Report) {
    let mut worst: BTreeMap<&str, (f64, &str)> = BTreeMap::new();
    for node in all {
        for clock in &node.status.clocks {
            let known = worst.entry(&clock.node).or_insert((0.0, &node.status.node));
            if clock.skew_seconds.abs() > known.0.abs() {
                *known = (clock.skew_seconds, &node.status.node);
            }
        }
    }
    for (node, (skew, seen_by)) in worst.into_iter().filter(|(_, (skew, _))| skew.abs() >= SKEW) {
        let problem = format!("the clock of {node} differs by {skew:+.1} s from that of {seen_by}");
        let effect =
            "From 60 s on they refuse each other; before that, the node that is ahead wins over newer announces.";
        let action = "on both hosts: chronyc tracking, or timedatectl; then apt-get install chrony".to_owned();
        if skew.abs() >= LARGE_SKEW {
            report.error(Check::Clock, problem, effect, action);
        } else {
            report.warning(Check::Clock, problem, effect, action);
        }
    }
}

fn check_snapshot(about: &About, interval: u32, report: &mut Report) {
    let Some(snapshots) = &about.snapshots else {
        return report.skip(Check::Snapshot, "the node writes none, as node.data_dir is not set");
    };
    let Some(last) = &snapshots.last else {
        if snapshots.errors == 0 {
            return report.skip(Check::Snapshot, "the node has just started and written none yet");
        }
        return old(format!("no snapshot was written, and {} attempts failed", snapshots.errors), report);
    };
    // Allows for a snapshot that is late or still being written.
    if last.age_seconds > u64::from(interval) * 3 + 60 {
        old(
            format!("the last snapshot is {} s old, and node.snapshot_interval is {interval} s", last.age_seconds),
            report,
        );
    }
}

fn old(problem: String, report: &mut Report) {
    report.error(
        Check::Snapshot,
        problem,
        "A restart brings back peers of that time, and loses all announces since.",
        "journalctl -u tidings | grep snapshot; df -h on node.data_dir".into(),
    );
}
