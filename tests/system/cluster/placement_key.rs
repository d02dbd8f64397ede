//! Rotation of the placement key, which maps torrents to partitions.

use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::wait::assert_converges;

const NODES: [&str; 2] = ["eu-1", "eu-2"];

#[test]
#[ignore = "slow"]
fn peers_survive_placement_key_rotation() {
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.leave_timeout=0s"]);
    cluster.launch_nodes(&NODES);
    let swarms: Vec<[u8; 20]> = (1..=20).map(|swarm| [swarm; 20]).collect();
    for swarm in &swarms {
        assert!(http::announce(cluster.announce("eu-1"), swarm, 6881, "").contains(b"5:peers"));
    }
    for node in NODES {
        assert_converges(&format!("peers on {node}"), swarms.len() as f64, || {
            cluster.metric(node, "tidings_peers", &[])
        });
    }

    let keys = cluster.dir.path().join("keys");
    command(None).args(["cluster", "keys", "rotate"]).arg(keys).arg("placement").succeed();
    let (_, log) = cluster.run_until_exit("eu-3", &[]);
    assert!(log.contains("cluster.secret_file"), "the new key must conflict with the old key: {log}");

    for node in NODES {
        cluster.stop(node);
    }
    cluster.launch_nodes(&NODES);
    for node in NODES {
        let scrape = || http::scrape(cluster.announce(node), &swarms);
        assert_converges(&format!("counts at {node}"), vec![[0, 0, 1]; swarms.len()], scrape);
    }
}
