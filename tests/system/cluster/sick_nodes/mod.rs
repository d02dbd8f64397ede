//! A region of three nodes, one of which is slow, stalls or loses packets.

mod counting;
mod demotion;
mod equals;
mod latency;
mod workload;

use std::time::Duration;

use tidings_testkit::cluster::{Cluster, Cycle};

/// The nodes that clients use.
const HEALTHY: [&str; 2] = ["eu-1", "eu-2"];
/// The third node on a loopback network.
const SICK: &str = "eu-3";
const NODES: [&str; 3] = [HEALTHY[0], HEALTHY[1], SICK];

const CPU_QUOTA: Cycle = Cycle { stopped: Duration::from_millis(80), period: Duration::from_millis(100) };

const LONG_PAUSES: Cycle = Cycle { stopped: Duration::from_millis(200), period: Duration::from_secs(1) };

/// Returns the number of hedges that the healthy nodes have sent.
fn hedges(cluster: &Cluster) -> u64 {
    let sent = |node| ["won", "lost"].map(|result| cluster.metric(node, "tidings_hedges_total", &[result]));
    HEALTHY.into_iter().flat_map(sent).sum::<f64>() as u64
}
