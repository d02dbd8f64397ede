//! `tidings status` and `tidings leave`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use humantime::format_duration;
use tidings_api::{ApiClient, BusyClient, ClockStatus, ClusterStatus, MemberState, MemberStatus};
use tidings_config::Replicate;
use tidings_tools::failure::Failure;
use tidings_tools::output::{columns, counted, print, print_json};

use super::admin::AdminArgs;

const BAR_WIDTH: usize = 24;
/// Minimum requests per second at which the busiest client is shown.
const BUSY_CLIENT_RATE: f64 = 10.0;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Shows one node's view of the cluster. Without --admin, that is the node on this host.

Exit codes: 0 all members are up and all partitions are fully replicated; 1 the cluster is degraded or the node is
unreachable; 2 invalid usage, settings or token.

Examples:
  tidings status
  tidings status --config cluster-configs/eu-1.toml
  tidings status --admin 10.0.0.1:7070 --json")]
pub(crate) struct Args {
    #[command(flatten)]
    node: AdminArgs,
    /// Print the status as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Equivalent to SIGTERM or Ctrl-C. The command returns immediately; the node stops once its partitions are handed off,
or after cluster.leave_timeout. Run `tidings status` against another node to follow the progress.

Requires the API token, which the node writes to admin.token_file on its first start. The default is the file
admin-token in node.data_dir or, if that is unset, in cluster.keys_dir. Without --token-file, the path comes from the
settings file or the environment.

Examples:
  tidings leave --config cluster-configs/eu-1.toml
  tidings leave --admin 10.0.0.1:7070 --token-file eu-1/admin-token")]
pub(crate) struct LeaveArgs {
    #[command(flatten)]
    node: AdminArgs,
}

impl LeaveArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        self.node.call(ApiClient::leave)?;
        print("The node will hand off its partitions and then stop.\n")?;
        Ok(())
    }
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let status = self.node.call(ApiClient::cluster)?;
        if self.json {
            print_json(&status)?;
        } else {
            print(&table(&status))?;
        }
        if is_healthy(&status) {
            return Ok(());
        }
        Err(Failure::Run(anyhow!("the cluster is degraded: see the status above")))
    }
}

fn is_healthy(status: &ClusterStatus) -> bool {
    status.conflict.is_none()
        && status.network_faults.is_empty()
        && status.cluster.as_ref().is_none_or(|cluster| {
            cluster.under_replicated == 0 && cluster.members.iter().all(|member| member.state == MemberState::Up)
        })
}

fn table(status: &ClusterStatus) -> String {
    let ClusterStatus {
        node, region, conflict, network_faults, clocks, busiest_client, limits_reached, cluster, ..
    } = status;
    let busiest = busiest_client.as_ref().filter(|busiest| busiest.requests_per_second >= BUSY_CLIENT_RATE);
    let busiest = busiest.map_or(String::new(), |BusyClient { client, requests_per_second }| {
        format!("Busiest client of {node}: {client}, {requests_per_second:.0} requests/s.\n")
    });
    let full = match &limits_reached[..] {
        [] => String::new(),
        limits => format!("{node} has reached its limit of {}.\n", limits.join(" and ")),
    };
    let notices = match status.emergency_seconds {
        0 => full,
        seconds => {
            format!("{full}Emergency mode is active for another {}.\n", format_duration(Duration::from_secs(seconds)))
        }
    };
    let Some(cluster) = cluster else {
        return format!("{node} is a standalone node.\n{notices}{busiest}");
    };
    let mut out = members_table(&cluster.members, clocks);
    for clock in clocks.iter().filter(|clock| clock.rejected) {
        let ClockStatus { node: other, skew_seconds, .. } = clock;
        out += &format!("\n{other} is rejected: clock skew of {skew_seconds:+.1} s relative to {node}.\n");
    }
    for fault in network_faults {
        out += &format!("\nNetwork fault: {fault}.\n");
    }
    if let Some(conflict) = conflict {
        out += &format!("\nCluster conflict: {conflict}.\n");
    }
    out += &format!(
        "\n{}, placement {}; {} under-replicated in {region}.\n",
        counted(cluster.partitions.into(), "partition", "partitions"),
        cluster.fingerprint,
        cluster.under_replicated
    );
    for (region, replicate) in restricted_regions(&cluster.members) {
        let shared = if replicate == Replicate::Counts { "only peer counts" } else { "no peer data" };
        out += &format!("Data residency: {region} shares {shared} with other regions.\n");
    }
    let progress = bar(cluster.held.min(cluster.assigned), cluster.assigned);
    out += &format!("{node} holds {} of {}  {progress}\n", cluster.held, cluster.assigned);
    for transfer in &cluster.transfers {
        out += &format!(
            "  partition {} from {} for {:.1} s\n",
            transfer.partition, transfer.from, transfer.elapsed_seconds
        );
    }
    if cluster.leaving {
        out += &format!("{node} is leaving the cluster.\n");
    }
    out + &notices + &busiest
}

/// Returns the regions that have a data residency policy.
fn restricted_regions(members: &[MemberStatus]) -> BTreeMap<&str, Replicate> {
    let restricted = members.iter().filter(|member| member.replicate != Replicate::Full);
    restricted.map(|member| (member.region.as_str(), member.replicate)).collect()
}

fn members_table(members: &[MemberStatus], clocks: &[ClockStatus]) -> String {
    let head = ["NODE", "REGION", "STATE", "OWNED", "HELD", "LAG", "SKEW", "QUEUED", "INCARNATION", "ADDRESS"];
    let clock = |id: &str| clocks.iter().find(|clock| clock.node == id);
    let rows = members.iter().map(|member| {
        [
            member.id.clone(),
            member.region.clone(),
            member.state.as_str().to_owned(),
            member.owned.to_string(),
            member.held.to_string(),
            member.lag_seconds.map_or("-".to_owned(), |lag| format!("{lag:.1} s")),
            clock(&member.id).map_or("-".to_owned(), |clock| format!("{:+.1} s", clock.skew_seconds)),
            indicatif::HumanBytes(member.queued_bytes as u64).to_string(),
            member.incarnation.to_string(),
            member.address.clone(),
        ]
    });
    columns(&head, &rows.collect::<Vec<_>>())
}

fn bar(done: usize, all: usize) -> String {
    // Zero of zero is complete.
    let percent = (done * 100).checked_div(all).unwrap_or(100);
    let full = percent * BAR_WIDTH / 100;
    format!("[{}{}] {percent}%", "#".repeat(full), ".".repeat(BAR_WIDTH - full))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: serde_json::Value) -> ClusterStatus {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn the_table_shows_members_and_progress() {
        let counts = serde_json::json!({
            "replicate": "full", "dropped_records": 0, "delivered_records": 0, "delivered_bytes": 0,
        });
        let member = |fields: serde_json::Value| {
            let mut member = counts.clone();
            member.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            member
        };
        let status = parse(serde_json::json!({
            "node": "eu-1", "region": "eu", "fingerprint": "00ff", "partitions": 256, "assigned": 256, "held": 128,
            "under_replicated": 3, "leaving": false, "dropping": 0, "pending_comparisons": 0,
            "conflict": "the clock of node eu-3 is wrong",
            "clocks": [{"node": "eu-2", "skew_seconds": -0.24, "rejected": false},
                       {"node": "eu-3", "skew_seconds": 120.0, "rejected": true}],
            "transfers": [{"partition": 7, "from": "eu-2", "elapsed_seconds": 1.25}],
            "limits_reached": ["swarms", "peers"],
            "members": [
                member(serde_json::json!({"id": "eu-1", "region": "eu", "state": "up", "owned": 100, "held": 128,
                 "lag_seconds": null, "queued_bytes": 0, "incarnation": 5})),
                member(serde_json::json!({"id": "eu-2", "region": "eu", "state": "down", "replicate": "counts",
                    "owned": 156, "held": 256, "lag_seconds": 2.0, "queued_bytes": 2048, "incarnation": 6})),
            ],
        }));
        let shown = table(&status);
        for part in [
            "eu-2  eu      down",
            "2.0 s  -0.2 s",
            "eu-3 is rejected: clock skew of +120.0 s relative to eu-1",
            "Cluster conflict: the clock of node eu-3 is wrong.",
            "2.00 KiB",
            "3 under-replicated in eu",
            "Data residency: eu shares only peer counts with other regions.",
            "[############............] 50%",
            "partition 7 from eu-2 for 1.2 s",
            "eu-1 has reached its limit of swarms and peers.",
        ] {
            assert!(shown.contains(part), "{part} is not in\n{shown}");
        }
        assert!(!is_healthy(&status));
    }

    #[test]
    fn standalone_node_is_healthy() {
        let busiest = |rate: f64| serde_json::json!({"client": "keyed-07", "requests_per_second": rate});
        let status = |rate| {
            parse(serde_json::json!({
                "node": "tidings", "region": "local", "clocks": [], "limits_reached": [],
                "busiest_client": busiest(rate),
            }))
        };
        assert!(table(&status(812.3)).contains("keyed-07, 812 requests/s"));
        let status = status(1.0);
        assert_eq!(table(&status), "tidings is a standalone node.\n");
        assert!(is_healthy(&status));
    }
}
