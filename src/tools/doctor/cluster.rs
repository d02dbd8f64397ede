//! Checks based on the admin API of running nodes: membership, readiness, versions, settings, clock skew and snapshots.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::Deserialize;
use tidings_api::{ApiClient, ClientError, ClusterStatus, MemberState};
use tidings_node::server::{AdvertisedAddrs, ClusterError};

use super::LocalNode;
use super::report::{Check, Report};
use crate::target::AdminTarget;

// Nodes reject each other at a skew of 60 seconds.
const SKEW_WARNING_SECONDS: f64 = 1.0;
const SKEW_ERROR_SECONDS: f64 = 30.0;

#[derive(Debug)]
pub(crate) struct NodeFacts {
    pub info: NodeInfo,
    pub status: ClusterStatus,
    pub readiness: Readiness,
}

/// A subset of `/readyz`.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Readiness {
    checks: Vec<ReadinessCheck>,
}

#[derive(Debug, Deserialize)]
struct ReadinessCheck {
    target: String,
    error: Option<String>,
}

/// A subset of `/api/v1/node`, kept minimal so that it also parses for nodes of other versions.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct NodeInfo {
    pub version: String,
    pub snapshots: Option<Snapshots>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Snapshots {
    pub last: Option<LastSnapshot>,
    pub errors: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct LastSnapshot {
    pub age_seconds: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ClusterFacts {
    /// The node on this host. If `None`, `local_error` has the reason.
    pub local: Option<NodeFacts>,
    pub local_error: String,
    /// Nodes given with `--admin`.
    pub others: Vec<NodeFacts>,
    /// Admin addresses that did not respond, each with its error.
    pub unreachable: Vec<(String, String)>,
}

impl ClusterFacts {
    pub(crate) async fn gather(local: LocalNode, others: &[AdminTarget]) -> Self {
        let mut it = Self::default();
        match local {
            LocalNode::WithoutAdminApi => it.local_error = "the admin API is disabled (admin.listen is off)".into(),
            LocalNode::Optional(target) => match fetch(&target.client).await {
                Ok(node) => it.local = Some(node),
                Err(_) => it.local_error = "this host has no node; use --config to name the settings of one".into(),
            },
            LocalNode::Expected(AdminTarget { client, address, .. }) => match fetch(&client).await {
                Ok(node) => it.local = Some(node),
                Err(error) => {
                    it.local_error = format!("cannot reach the node at {address}");
                    it.unreachable.push((address, error.to_string()));
                }
            },
        }
        for (other, result) in others.iter().zip(join_all(others.iter().map(|other| fetch(&other.client))).await) {
            match result {
                Ok(node) => it.others.push(node),
                Err(error) => it.unreachable.push((other.address.clone(), error.to_string())),
            }
        }
        it
    }

    /// `snapshot_interval` is in seconds.
    pub(crate) fn check(&self, snapshot_interval: u64, report: &mut Report) {
        let all: Vec<&NodeFacts> = self.local.iter().chain(&self.others).collect();
        for (address, error) in &self.unreachable {
            report.error(
                Check::Readiness,
                format!("cannot reach the node at {address}: {error}"),
                "If the node is not running, it serves no clients.",
                "systemctl status tidings; before the first start, pass --skip readiness".into(),
            );
        }
        match &self.local {
            None => {
                if all.is_empty() {
                    report.skip(Check::Clock, format!("skew between nodes: {}", self.local_error));
                    report.skip(Check::Settings, &self.local_error);
                    report.skip(Check::Membership, &self.local_error);
                }
                if all.is_empty() && self.unreachable.is_empty() {
                    report.skip(Check::Readiness, &self.local_error);
                }
                report.skip(Check::Snapshot, &self.local_error);
            }
            Some(local) => check_snapshot(&local.info, snapshot_interval, report),
        }
        check_versions(&all, report);
        check_settings(&all, report);
        check_clocks(&all, report);
        if let Some(seconds) = all.iter().map(|node| node.status.emergency_seconds).max().filter(|left| *left > 0) {
            report.warning(
                Check::Emergency,
                format!("emergency mode is active for another {seconds} s"),
                "Clients announce less often, and rate limits are stricter.",
                "see why with `tidings emergency show`; end it with `tidings emergency stop --reason TEXT`".into(),
            );
        }
        for node in all {
            check_membership(&node.status, report);
            check_readiness(node, report);
        }
    }
}

async fn fetch(client: &ApiClient) -> Result<NodeFacts, ClientError> {
    Ok(NodeFacts {
        info: client.get("/api/v1/node").await?,
        status: client.cluster().await?,
        readiness: client.readiness().await?,
    })
}

pub(super) fn check_advertised(addrs: Result<Option<AdvertisedAddrs>, ClusterError>, report: &mut Report) {
    let action = "set cluster.advertise_host to the IP address at which other nodes reach this one".to_owned();
    match addrs {
        Ok(Some(AdvertisedAddrs { notice: Some(notice), .. })) => {
            let effect = "Behind a NAT or with several networks, other nodes may not reach that address.";
            report.warning(Check::Membership, notice, effect, action);
        }
        Ok(_) => {}
        Err(error) => report.error(Check::Membership, error.to_string(), "The node cannot start.", action),
    }
}

fn check_membership(status: &ClusterStatus, report: &mut Report) {
    for fault in &status.network_faults {
        report.error(
            Check::Membership,
            format!("{}: {fault}", status.node),
            "Nodes that cannot exchange data return different peers.",
            "on both hosts: tidings status; nft list ruleset; getent hosts for each name in [cluster]".into(),
        );
    }
    let members = status.cluster.iter().flat_map(|cluster| &cluster.members).filter(|it| it.id != status.node);
    for member in members.filter(|member| matches!(member.state, MemberState::Down | MemberState::Unreachable)) {
        report.error(
            Check::Membership,
            format!("{} reports {} ({}) as {}", status.node, member.id, member.address, member.state.as_str()),
            "The cluster has less capacity and redundancy.",
            format!("on {}: systemctl status tidings; tidings doctor", member.id),
        );
    }
}

fn check_readiness(node: &NodeFacts, report: &mut Report) {
    for ReadinessCheck { target, error } in &node.readiness.checks {
        if let Some(error) = error {
            report.error(
                Check::Readiness,
                format!("{} is not ready ({target}): {error}", node.status.node),
                "Load balancers send no clients to the node.",
                "journalctl -u tidings; tidings status".into(),
            );
        }
    }
}

fn check_versions(all: &[&NodeFacts], report: &mut Report) {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in all {
        versions.entry(&node.info.version).or_default().push(&node.status.node);
    }
    if versions.len() > 1 {
        let list: Vec<_> =
            versions.iter().map(|(version, nodes)| format!("{version} on {}", nodes.join(", "))).collect();
        report.warning(
            Check::Versions,
            format!("the nodes run different versions: {}", list.join("; ")),
            "Mixed versions are meant for rolling upgrades only. New features stay off until all nodes have them.",
            "upgrade the remaining nodes one at a time: tidings leave, install, start, check tidings status".into(),
        );
    }
    if let [only] = all {
        let members = only.status.cluster.as_ref().map_or(0, |cluster| cluster.members.len());
        if members > 1 {
            report.skip(Check::Versions, "pass --admin for each other node to compare versions");
        }
    }
}

fn check_settings(all: &[&NodeFacts], report: &mut Report) {
    for node in all {
        if let Some(conflict) = &node.status.conflict {
            report.error(
                Check::Settings,
                format!("{} reports a conflict: {conflict}", node.status.node),
                "Nodes with conflicting settings form separate clusters, which splits their swarms.",
                "compare the [cluster] settings of both nodes, then correct and restart the wrong one".into(),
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
    for (node, (skew, seen_by)) in worst.into_iter().filter(|(_, (skew, _))| skew.abs() >= SKEW_WARNING_SECONDS) {
        let problem = format!("{node} has a clock skew of {skew:+.1} s relative to {seen_by}");
        let effect =
            "At 60 s the nodes reject each other. Below that, the faster clock's records override newer announces.";
        let action = "on both hosts: chronyc tracking, or timedatectl; then apt-get install chrony".to_owned();
        if skew.abs() >= SKEW_ERROR_SECONDS {
            report.error(Check::Clock, problem, effect, action);
        } else {
            report.warning(Check::Clock, problem, effect, action);
        }
    }
}

fn check_snapshot(info: &NodeInfo, interval: u64, report: &mut Report) {
    let Some(snapshots) = &info.snapshots else {
        return report.skip(Check::Snapshot, "snapshots are disabled: node.data_dir is not set");
    };
    let Some(last) = &snapshots.last else {
        if snapshots.errors == 0 {
            return report.skip(Check::Snapshot, "the node has not written its first snapshot yet");
        }
        return report_stale_snapshot(
            format!("no snapshot was written, and {} attempts failed", snapshots.errors),
            report,
        );
    };
    // Allows for a snapshot that is late or still being written.
    if last.age_seconds > interval * 3 + 60 {
        report_stale_snapshot(
            format!("the last snapshot is {} s old, and node.snapshot_interval is {interval} s", last.age_seconds),
            report,
        );
    }
}

fn report_stale_snapshot(problem: String, report: &mut Report) {
    report.error(
        Check::Snapshot,
        problem,
        "A restart would lose all announces since the last snapshot.",
        "journalctl -u tidings | grep snapshot; df -h on node.data_dir".into(),
    );
}
