//! `tidings status` and `tidings leave`: requests to the operations address of a running node.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};

use super::failure::Failure;
use super::ops_node::OpsArgs;
use super::output::{columns, print};
use tidings_common::config::Replicate;
use tidings_node::ops::{ApiClient, BusyClient, ClockStatus, ClusterStatus};
use tidings_node::partition::{MemberState, MemberStatus};

/// Characters of a progress bar.
const BAR: usize = 24;
/// The busiest client is shown if it sends at least this many requests per second.
const BUSY: f64 = 10.0;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
It asks one node at its operations address (ops.listen), and shows the cluster as that node sees it. Without --ops and
--config that is TIDINGS_OPS__LISTEN, or else the default, 127.0.0.1:7070.
Exit code 0 when every member is up and every partition has all its copies, 1 when not, 2 when the node does not answer.

Examples:
  tidings status
  tidings status --config cluster-configs/eu-1.toml
  tidings status --ops 10.0.0.1:7070 --json")]
pub struct Args {
    #[command(flatten)]
    node: OpsArgs,
    /// Print the answer as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
SIGTERM and Ctrl-C do the same. The command returns at once; the node stops when others hold its partitions, or after
cluster.leave_timeout. `tidings status` of another node shows the progress. Without --ops and --config the node is the
one at TIDINGS_OPS__LISTEN, or else at the default, 127.0.0.1:7070.
The node wants a token, which it writes to ops.token_file when it first starts; by default that is ops-token in its
node.data_dir or, without one, in its cluster.keys. Without --token-file, the settings or variables say where it is.

Examples:
  tidings leave --config cluster-configs/eu-1.toml
  tidings leave --ops 10.0.0.1:7070 --token-file eu-1/ops-token")]
pub struct LeaveArgs {
    #[command(flatten)]
    node: OpsArgs,
}

impl LeaveArgs {
    /// Asks the node to leave.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        self.node.ask(ApiClient::leave)?;
        print("The node hands off its partitions and then stops.\n")?;
        Ok(())
    }
}

impl Args {
    /// Prints the status of the cluster.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let status = self.node.ask(ApiClient::cluster)?;
        if self.json {
            let json = serde_json::to_string_pretty(&status).context("the status cannot be printed as JSON")?;
            print(&format!("{json}\n"))?;
        } else {
            print(&table(&status))?;
        }
        if is_healthy(&status) {
            return Ok(());
        }
        Err(Failure::Run(anyhow!("some members are not up or some partitions lack copies: see above")))
    }
}

/// Whether every member is up, every partition has all its copies, and no node is refused.
fn is_healthy(status: &ClusterStatus) -> bool {
    status.conflict.is_none()
        && status.cluster.as_ref().is_none_or(|cluster| {
            cluster.under_replicated == 0 && cluster.members.iter().all(|member| member.state == MemberState::Up)
        })
}

fn table(status: &ClusterStatus) -> String {
    let ClusterStatus { node, region, conflict, clocks, busiest_client, limits_reached, cluster } = status;
    let busiest = busiest_client.as_ref().filter(|busiest| busiest.requests_per_second >= BUSY);
    let busiest = busiest.map_or(String::new(), |BusyClient { client, requests_per_second }| {
        format!(
            "The client that sends the most to {node}, {client}, sends {requests_per_second:.0} requests a second.\n"
        )
    });
    let full = match &limits_reached[..] {
        [] => String::new(),
        limits => format!("{node} is full: it stores no new {}.\n", limits.join(" and ")),
    };
    let Some(cluster) = cluster else {
        return format!("{node} is a single node: it is not part of a cluster.\n{full}{busiest}");
    };
    let mut out = members_table(&cluster.members, clocks);
    for clock in clocks.iter().filter(|clock| clock.refused) {
        let ClockStatus { node: other, skew_seconds, .. } = clock;
        out += &format!("\n{other} is refused: its clock is {skew_seconds:+.1} s off that of {node}.\n");
    }
    if let Some(conflict) = conflict {
        out += &format!("\nNot one cluster: {conflict}.\n");
    }
    out += &format!(
        "\n{} partitions, placement {}; {} under-replicated in {region}.\n",
        cluster.partitions, cluster.fingerprint, cluster.under_replicated
    );
    for (region, replicate) in keeping_regions(&cluster.members) {
        let shared = if replicate == Replicate::Counts { "only the number" } else { "nothing" };
        out += &format!("Other regions get {shared} of the peers that announce in {region}.\n");
    }
    let progress = bar(cluster.held.min(cluster.placed), cluster.placed);
    out += &format!("{node} holds {} of {}  {progress}\n", cluster.held, cluster.placed);
    for transfer in &cluster.transfers {
        out += &format!("  partition {} from {} for {:.1} s\n", transfer.partition, transfer.from, transfer.seconds);
    }
    if cluster.leaving {
        out += "It is leaving.\n";
    }
    out + &full + &busiest
}

/// The regions that do not share all peers.
fn keeping_regions(members: &[MemberStatus]) -> BTreeMap<&str, Replicate> {
    let keeping = members.iter().filter(|member| member.replicate != Replicate::Full);
    keeping.map(|member| (member.region.as_str(), member.replicate)).collect()
}

fn members_table(members: &[MemberStatus], clocks: &[ClockStatus]) -> String {
    let head = ["NODE", "REGION", "STATE", "OWNED", "HELD", "LAG", "CLOCK", "QUEUED", "INCARNATION"];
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
        ]
    });
    columns(&head, &rows.collect::<Vec<_>>())
}

fn bar(done: usize, all: usize) -> String {
    // Zero of zero is complete.
    let percent = (done * 100).checked_div(all).unwrap_or(100);
    let full = percent * BAR / 100;
    format!("[{}{}] {percent}%", "#".repeat(full), ".".repeat(BAR - full))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: serde_json::Value) -> ClusterStatus {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn the_table_shows_members_and_progress() {
        let counts = serde_json::json!({"dropped_records": 0, "delivered_records": 0, "delivered_bytes": 0});
        let member = |fields: serde_json::Value| {
            let mut member = counts.clone();
            member.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            member
        };
        let status = parse(serde_json::json!({
            "node": "eu-1", "region": "eu", "fingerprint": "00ff", "partitions": 256, "placed": 256, "held": 128,
            "under_replicated": 3, "leaving": false, "dropping": 0, "comparisons_waiting": 0,
            "conflict": "the clock of node eu-3 is wrong",
            "clocks": [{"node": "eu-2", "skew_seconds": -0.24, "refused": false},
                       {"node": "eu-3", "skew_seconds": 120.0, "refused": true}],
            "transfers": [{"partition": 7, "from": "eu-2", "seconds": 1.25}], "limits_reached": ["swarms", "peers"],
            "members": [
                member(serde_json::json!({"id": "eu-1", "region": "eu", "state": "up", "owned": 100, "held": 128,
                 "lag_seconds": null, "queued_bytes": 0, "incarnation": 5})),
                member(serde_json::json!({"id": "eu-2", "region": "eu", "state": "down", "replicate": "counts", "owned": 156, "held": 256,
                 "lag_seconds": 2.0, "queued_bytes": 2048, "incarnation": 6})),
            ],
        }));
        let shown = table(&status);
        for part in [
            "eu-2  eu      down",
            "2.0 s  -0.2 s",
            "eu-3 is refused: its clock is +120.0 s off that of eu-1",
            "Not one cluster: the clock of node eu-3 is wrong.",
            "2.00 KiB",
            "3 under-replicated in eu",
            "Other regions get only the number of the peers that announce in eu.",
            "[############............] 50%",
            "partition 7 from eu-2 for 1.2 s",
            "eu-1 is full: it stores no new swarms and peers.",
        ] {
            assert!(shown.contains(part), "{part} is not in\n{shown}");
        }
        assert!(!is_healthy(&status));
    }

    #[test]
    fn a_single_node_is_healthy() {
        let busiest = |rate: f64| serde_json::json!({"client": "keyed-07", "requests_per_second": rate});
        let status =
            |rate| parse(serde_json::json!({"node": "tidings", "region": "local", "busiest_client": busiest(rate)}));
        assert!(table(&status(812.3)).contains("keyed-07, sends 812 requests a second"));
        let status = status(1.0);
        assert_eq!(table(&status), "tidings is a single node: it is not part of a cluster.\n");
        assert!(is_healthy(&status));
    }
}
