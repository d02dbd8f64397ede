//! More changes at once than fit into a frame of a link.

use rustix::process::Signal;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::wait::wait_until;

/// Announces this many peers to a node, each in a swarm of its own. Other loads use other swarms.
pub(super) fn fill(cluster: &Cluster, node: &str, peers: u32) {
    let target = cluster.announce(node);
    let args = format!("load --target udp://{target} --fill --duration 0s --seed 99 --swarms {peers} --peers {peers}");
    let output = command(None).args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// The nodes of a region that was paused get its backlog all at once, and pass it on to each other.
#[test]
fn a_backlog_of_several_frames_is_sent_before_it_counts_as_delivered() {
    // With 45 bytes for a peer, each node passes on more than 4 MiB.
    const PEERS: u32 = 200_000;
    let paused = ["eu-1", "eu-2"];
    let mut cluster = Cluster::start(&["eu-1", "eu-2", "us-1"], &["cluster.stable_after=300"]);
    paused.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    fill(&cluster, "us-1", PEERS);
    paused.iter().for_each(|node| cluster.signal(node, Signal::CONT));

    wait_until("both nodes have all peers", || {
        let peers = paused.map(|node| cluster.metric(node, "tidings_peers", &[]));
        // Comparisons repair a loss sooner or later, so the peers alone prove nothing.
        for node in paused {
            let delivered = cluster.metric(node, "tidings_replication_delivered_bytes_total", &[]);
            let sent = cluster.metric(node, "tidings_link_bytes_total", &["direction=\"out\""]);
            assert!(
                delivered <= sent,
                "{node} counts {delivered} bytes as delivered, but sent {sent}; peers: {peers:?}"
            );
        }
        peers.iter().all(|peers| *peers >= f64::from(PEERS))
    });
}
