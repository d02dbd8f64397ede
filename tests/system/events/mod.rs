//! The announce event stream and the reconciler.

mod broker;
mod cost;
mod delivery;
mod privacy;
mod recovery;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::{WAIT_TIMEOUT, wait_until};

const ENABLED: &str = "events.enabled=true";
const RECOVERY: &str = "events.form=recovery";

/// Starts a cluster whose nodes have data directories.
fn start(network: Network, nodes: &[&str], settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(network, settings);
    nodes.iter().for_each(|node| launch(&mut cluster, node, &[]));
    cluster.wait_ready();
    cluster
}

fn launch(cluster: &mut Cluster, node: &str, settings: &[&str]) {
    let data_dir = format!("node.data_dir={}", cluster.dir.path().join(node).display());
    cluster.start_node_with(node, &settings.iter().map(ToString::to_string).chain([data_dir]).collect::<Vec<_>>());
}

fn events_dir(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.dir.path().join(node).join("events")
}

/// Returns the contents of a node's event files.
fn files(cluster: &Cluster, node: &str) -> String {
    let mut paths: Vec<_> = fs::read_dir(events_dir(cluster, node)).unwrap().map(|it| it.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "jsonl"));
    paths.sort();
    paths.iter().map(|path| fs::read_to_string(path).unwrap_or_default()).collect()
}

fn hash(number: u32) -> [u8; 20] {
    crate::private::info_hash(number)
}

/// Announces a leecher on port 6881 of this host.
fn announce(cluster: &Cluster, node: &str, torrent: u32, event: u32) {
    let (addr, announce) = (cluster.announce(node), Announce { info_hash: hash(torrent), event, ..leecher(6881) });
    cluster.network.enter(&node[..2], || Client::new(addr).announce(&announce));
}

fn leechers(cluster: &Cluster, node: &str, torrent: u32) -> u32 {
    let addr = cluster.announce(node);
    cluster.network.enter(&node[..2], || Client::new(addr).scrape(&[hash(torrent)])[0][2])
}

fn count(cluster: &Cluster, nodes: &[&str], metric: &str) -> u64 {
    nodes.iter().map(|node| cluster.metric(node, &format!("tidings_announce_events_{metric}"), &[]) as u64).sum()
}

/// Waits until at least this many events are written, and none awaits the broker. A slow broker only has to progress.
fn wait_for_export(cluster: &Cluster, nodes: &[&str], events: u64) {
    wait_until("the events are written", || count(cluster, nodes, "written_total") >= events);
    let (mut lowest, mut since) = (u64::MAX, Instant::now());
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
fn reconcile(cluster: &Cluster, node: &str, arguments: &str) -> Command {
    let mut command = cluster.network.command(&node[..2], &binary());
    command.args([
        "events",
        "replay",
        "--json",
        "--admin",
        &format!("{}:7070", cluster.network.ip(node)),
        "--token-file",
    ]);
    command.arg(cluster.dir.path().join(node).join("admin-token")).args(arguments.split_whitespace());
    command.current_dir(cluster.dir.path());
    command
}

#[track_caller]
fn summary(output: &Output) -> Value {
    assert!(output.status.success(), "{}", errors(output));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into()
}
