//! Nodes that are equally slow are not sick.

use std::time::{Duration, Instant};

use tidings_testkit::cluster::{Cluster, Cycle};
use tidings_testkit::figures::choose;

use super::HEALTHY;
use super::workload::Workload;

/// Like a shared virtual machine. The periods differ, so that the nodes are not stopped together.
const CYCLES: [Cycle; 2] = [
    Cycle { stopped: Duration::from_millis(40), period: Duration::from_millis(110) },
    Cycle { stopped: Duration::from_millis(40), period: Duration::from_millis(130) },
];

#[test]
#[ignore = "slow"]
fn announces_go_to_their_owners() {
    let cluster = Cluster::start(&HEALTHY, &[]);
    let _stalls = [0, 1].map(|at| cluster.stall(HEALTHY[at], CYCLES[at]));
    let samples = Workload::Udp.run(&cluster, Instant::now(), Duration::from_secs(choose(12, 120)));
    let by_owners: f64 = HEALTHY.iter().map(|node| cluster.replies_from(node, "owner")).sum();
    assert!(by_owners >= 0.9 * samples.len() as f64, "owners have answered {by_owners} of {}", samples.len());
}
