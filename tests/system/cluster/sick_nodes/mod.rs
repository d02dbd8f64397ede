//! A region of three nodes, one of which is slow, stalls or loses packets.

mod counting;
mod demotion;
mod equals;
mod hints;
mod latency;
mod stall;
mod workload;

use serde_json::Value;
use tidings_testkit::cluster::Cluster;

/// The nodes that clients use.
const HEALTHY: [&str; 2] = ["eu-1", "eu-2"];
/// The third node on a loopback network.
const SICK: &str = "eu-3";
const NODES: [&str; 3] = [HEALTHY[0], HEALTHY[1], SICK];

/// Returns the number of hedges that the healthy nodes have sent.
fn hedges(cluster: &Cluster) -> u64 {
    let sent = |node| ["won", "lost"].map(|result| cluster.metric(node, "tidings_hedges_total", &[result]));
    HEALTHY.into_iter().flat_map(sent).sum::<f64>() as u64
}

/// Returns a response of the admin API, or null if there is none.
fn json(cluster: &Cluster, node: &str, path: &str) -> Value {
    cluster.get(node, path).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// Returns the elements of a JSON array, and none for other values.
fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
