//! Rotation of the placement key, which maps torrents to partitions.

use rustix::process::Signal;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::assert_converges;

const NODES: [&str; 2] = ["eu-1", "eu-2"];

fn start_all(cluster: &mut Cluster) {
    for node in NODES {
        let data_dir = format!("node.data_dir={}", cluster.dir.path().join(node).display());
        cluster.start_node_with(node, &[data_dir]);
    }
    cluster.wait_ready();
}

#[test]
#[ignore = "slow"]
fn peers_survive_placement_key_rotation() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.leave_timeout=0s"]);
    start_all(&mut cluster);
    let swarms: Vec<[u8; 20]> = (1..=20).map(|swarm| [swarm; 20]).collect();
    for swarm in &swarms {
        assert!(http::announce(cluster.announce("eu-1"), swarm, 1, "").contains(b"5:peers"));
    }
    for node in NODES {
        assert_converges(&format!("peers on {node}"), swarms.len() as f64, || {
            cluster.metric(node, "tidings_peers", &[])
        });
    }

    let keys = cluster.dir.path().join("keys");
    let rotated = command(None).args(["cluster", "keys", "rotate"]).arg(keys).arg("placement").output().unwrap();
    assert!(rotated.status.success(), "{}", String::from_utf8_lossy(&rotated.stderr));
    let (_, log) = cluster.run_until_exit("eu-3", &[]);
    assert!(log.contains("cluster.secret_file"), "the new key must conflict with the old key: {log}");

    for node in NODES {
        cluster.signal(node, Signal::TERM);
        assert!(cluster.wait_for_exit(node).success(), "{}", cluster.log(node));
    }
    start_all(&mut cluster);
    for node in NODES {
        let scrape = || http::scrape(cluster.announce(node), &swarms);
        assert_converges(&format!("counts at {node}"), vec![[0, 0, 1]; swarms.len()], scrape);
    }
}
