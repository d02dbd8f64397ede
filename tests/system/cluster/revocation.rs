//! Revocation of a compromised node under load.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::internal_ports::Insider;
use super::under_attack::ClientMonitor;

/// Returns whether `node` no longer reports `other` as up.
fn has_evicted(cluster: &Cluster, node: &str, other: &str) -> bool {
    let status = cluster.status(node);
    let members = status["members"].as_array().unwrap();
    !members.iter().any(|member| member["id"] == other && member["state"] == "up")
}

#[test]
#[ignore = "slow"]
fn revoked_node_is_evicted_permanently() {
    let nodes = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.ack=replica"]);
    for node in nodes.iter().chain(&["eu-3"]) {
        cluster.start_node(node);
    }
    cluster.wait_ready();
    let monitor = ClientMonitor::start(&cluster, &nodes);
    let attacker = Insider::open(&cluster, "eu-2", "eu-3").expect("rejected before the revocation");

    // Only eu-1 is signalled to reload the revocation list.
    let keys = cluster.dir.path().join("keys");
    let mut command = cluster.network.command("eu", &binary());
    let output =
        command.args(["cluster", "keys", "revoke", keys.to_str().unwrap(), "--node", "eu-3"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let start = Instant::now();
    cluster.signal("eu-1", Signal::HUP);
    for node in nodes {
        wait_until(&format!("{node} evicts eu-3"), || has_evicted(&cluster, node, "eu-3"));
    }
    assert!(attacker.closes_after(b""), "an open connection survived the revocation");
    let elapsed = start.elapsed();
    for node in nodes {
        assert!(Insider::open(&cluster, node, "eu-3").is_none(), "{node} accepts the revoked certificate");
    }
    let mut figures = Figures::default();
    figures.within("time to evict a revoked node", elapsed, Duration::from_secs(5));
    monitor.check(&mut figures);

    // The revocation survives a restart, and the other nodes keep working.
    cluster.signal("eu-3", Signal::KILL);
    cluster.signal("eu-2", Signal::TERM);
    cluster.wait_for_exit("eu-2");
    cluster.start_node("eu-2");
    cluster.wait_ready();
    assert!(Insider::open(&cluster, "eu-2", "eu-3").is_none());
    figures.assert_passed();
}
