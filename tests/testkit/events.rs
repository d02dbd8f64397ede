//! Nodes that export announce events, and the replay of those events.

#![expect(clippy::disallowed_methods, reason = "waits for the export in real time")]

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::Cluster;
use crate::wait::{WAIT_TIMEOUT, wait_until};

pub const ENABLED: &str = "events.enabled=true";
pub const RECOVERY: &str = "events.form=recovery";

/// Starts or restarts a node with a data directory.
pub fn launch(cluster: &mut Cluster, node: &str, settings: &[&str]) {
    cluster.launch(node, &Vec::from_iter(settings.iter().map(ToString::to_string)));
}

pub fn events_dir(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.dir.path().join(node).join("events")
}

/// Sums the metric `tidings_announce_events_{metric}` of the nodes.
pub fn count(cluster: &Cluster, nodes: &[&str], metric: &str) -> u64 {
    nodes.iter().map(|node| cluster.metric(node, &format!("tidings_announce_events_{metric}"), &[]) as u64).sum()
}

/// Waits until at least this many events are written, and none awaits the broker. A slow broker only has to progress.
pub fn wait_for_export(cluster: &Cluster, nodes: &[&str], events: u64) {
    wait_until("the events are written", || count(cluster, nodes, "written_total") >= events);
    let mut lowest = u64::MAX;
    let mut since = Instant::now();
    // The gauge is updated after the counter.
    while lowest > 0 {
        std::thread::sleep(Duration::from_millis(300));
        let backlog = count(cluster, nodes, "backlog");
        if backlog < lowest {
            (lowest, since) = (backlog, Instant::now());
        }
        assert!(since.elapsed() < WAIT_TIMEOUT, "the backlog stays at {backlog}");
    }
}

/// Returns `tidings events replay --json` for a node, with the cluster's directory as its working directory.
pub fn replay(cluster: &Cluster, node: &str, arguments: &str) -> Command {
    let mut command = cluster.command(node, &format!("events replay --json {arguments}"));
    command.current_dir(cluster.dir.path());
    command
}

/// Returns the report of a [`replay`] command, which must have succeeded.
#[track_caller]
pub fn summary(output: &Output) -> Value {
    assert!(output.status.success(), "{}", errors(output));
    serde_json::from_slice(&output.stdout).unwrap()
}

pub fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into()
}
