//! What operators see of a cluster of real processes, at any of its nodes: all nodes and their links, the holders of partitions,
//! events, and the console.

mod browser;
mod cost;
mod debugger;
mod pages;
mod views;

use serde_json::Value;
use tidings_testkit::cluster::Cluster;

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

fn cluster() -> Cluster {
    Cluster::start(&NODES, &["cluster.partitions=64", "cluster.stable_after=1"])
}

fn json(cluster: &Cluster, node: &str, path: &str) -> Value {
    let body = cluster.get(node, path).unwrap_or_else(|| panic!("{node} does not answer: {}", cluster.log(node)));
    serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {error}: {body}"))
}

/// The entry of a node in a list of nodes.
fn entry<'a>(report: &'a Value, node: &str) -> &'a Value {
    report["nodes"].as_array().unwrap().iter().find(|entry| entry["id"] == node).unwrap()
}

fn warns(report: &Value, kind: &str, about: &str) -> bool {
    let warnings = report["warnings"].as_array().unwrap();
    warnings.iter().any(|warning| warning["kind"] == kind && warning["about"] == about)
}
