//! Replication backlogs larger than one RPC frame.

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::wait::wait_until;

use tidings_testkit::load::fill;

/// A resumed region receives its whole backlog at once, and its nodes relay it to each other.
#[test]
#[ignore = "slow"]
fn multi_frame_backlog_is_fully_sent() {
    // At 45 bytes per peer, each node relays more than 4 MiB.
    const PEERS: u32 = 200_000;
    let paused = ["eu-1", "eu-2"];
    let mut cluster = Cluster::start(&["eu-1", "eu-2", "us-1"], &["cluster.rebalance_delay=300s"]);
    for node in paused.iter() {
        cluster.signal(node, Signal::STOP);
    }
    fill(&cluster, "us-1", PEERS);
    for node in paused.iter() {
        cluster.signal(node, Signal::CONT);
    }

    wait_until("both nodes have all peers", || {
        let peers = paused.map(|node| cluster.metric(node, "tidings_peers", &[]));
        // Anti-entropy would eventually repair a loss, so the peer count alone proves nothing.
        for node in paused {
            let delivered = cluster.metric(node, "tidings_replication_delivered_bytes_total", &[]);
            let sent = cluster.metric(node, "tidings_rpc_bytes_total", &["direction=\"out\""]);
            assert!(
                delivered <= sent,
                "{node} counts {delivered} bytes as delivered, but sent {sent}; peers: {peers:?}"
            );
        }
        peers == [f64::from(PEERS); 2]
    });
}
