//! The console and the cluster-wide API resources, on a cluster of real processes.

mod browser;
mod debugger;
mod pages;
mod views;

use serde_json::Value;
use tidings_testkit::cluster::Cluster;

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

fn cluster() -> Cluster {
    Cluster::start(&NODES, &["cluster.partitions=64", "cluster.rebalance_delay=1s"])
}

fn json(cluster: &Cluster, node: &str, path: &str) -> Value {
    let body = cluster.get(node, path).unwrap_or_else(|| panic!("{node} is not responding: {}", cluster.log(node)));
    serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {error}: {body}"))
}

/// Finds a node in a report's `nodes` array.
fn entry<'a>(report: &'a Value, node: &str) -> &'a Value {
    report["nodes"].as_array().unwrap().iter().find(|entry| entry["id"] == node).unwrap()
}

fn is_raised(report: &Value, name: &str, subject: &str) -> bool {
    let conditions = report["conditions"].as_array().unwrap();
    conditions.iter().any(|condition| condition["name"] == name && condition["subject"] == subject)
}
