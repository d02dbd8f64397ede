//! The announce event stream and its replay.

mod delivery;
mod privacy;
mod recovery;

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::events::{ENABLED, RECOVERY, count, errors, events_dir, launch, replay, summary, wait_for_export};
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::wait_until;

use crate::private::info_hash;

/// Starts a cluster whose nodes have data directories.
fn start(network: Network, nodes: &[&str], settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(network, settings);
    cluster.launch_nodes(nodes);
    cluster
}

/// Returns the contents of a node's event files.
fn files(cluster: &Cluster, node: &str) -> String {
    let mut paths: Vec<_> = fs::read_dir(events_dir(cluster, node)).unwrap().map(|it| it.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "jsonl"));
    paths.sort();
    paths.iter().map(|path| fs::read_to_string(path).unwrap_or_default()).collect()
}

/// Announces a leecher on port 6881 of this host.
fn announce(cluster: &Cluster, node: &str, torrent: u32, event: u32) {
    cluster.client(node).announce(&Announce { info_hash: info_hash(torrent), event, ..leecher(6881) });
}

fn leechers(cluster: &Cluster, node: &str, torrent: u32) -> u32 {
    cluster.at(node, |addr| Client::new(addr).scrape(&[info_hash(torrent)])[0][2])
}
