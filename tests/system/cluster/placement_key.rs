//! An operator replaces the key that assigns torrents to partitions.

use rustix::process::Signal;

use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

const NODES: [&str; 2] = ["eu-1", "eu-2"];

fn start_all(cluster: &mut Cluster) {
    for node in NODES {
        let data_dir = format!("node.data_dir={}", cluster.dir.path().join(node).display());
        cluster.start_node_with(node, &[data_dir]);
    }
    cluster.wait_ready();
}

#[test]
fn peers_outlive_a_new_placement_key() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.leave_timeout=0"]);
    start_all(&mut cluster);
    let swarms: Vec<[u8; 20]> = (1..=20).map(|swarm| [swarm; 20]).collect();
    for swarm in &swarms {
        wait_until("an answer", || http::announce(cluster.announce("eu-1"), swarm, 1, "").contains(b"5:peers"));
    }
    for node in NODES {
        wait_until("each node has all peers", || cluster.metric(node, "tidings_peers", &[]) == swarms.len() as f64);
    }

    let keys = cluster.dir.path().join("keys");
    let rotated = command(None).args(["keys", "rotate"]).arg(keys).arg("placement").output().unwrap();
    assert!(rotated.status.success(), "{}", String::from_utf8_lossy(&rotated.stderr));
    let (_, log) = cluster.run_to_end("eu-3", &[]);
    assert!(log.contains("cluster.secret_file"), "a node with the new key does not join those with the old: {log}");

    for node in NODES {
        cluster.signal(node, Signal::TERM);
        assert!(cluster.wait_end(node).success(), "{}", cluster.log(node));
    }
    start_all(&mut cluster);
    for node in NODES {
        wait_until("each swarm has its leecher", || {
            http::scrape(cluster.announce(node), &swarms).iter().all(|counts| *counts == [0, 0, 1])
        });
    }
}
