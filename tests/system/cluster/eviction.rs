//! A node whose keys were stolen is excluded while the cluster serves.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::attacks::Insider;
use super::beside::Beside;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

/// Whether a node has no link with another one, and does not count it as a member that is up.
fn is_rid_of(cluster: &Cluster, node: &str, other: &str) -> bool {
    let Some(status) = cluster.try_status(node) else { return false };
    let members = status["members"].as_array().unwrap();
    !members.iter().any(|member| member["id"] == other && member["state"] == "up")
}

#[test]
fn a_revoked_node_is_cut_off_by_all_others_and_stays_out() {
    let nodes = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.ack=replica"]);
    nodes.iter().chain(&["eu-3"]).for_each(|node| cluster.start_node(node));
    cluster.wait_ready();
    let beside = Beside::start(&cluster, &nodes);
    let thief = Insider::open(&cluster, "eu-2", "eu-3").expect("a node is let in before it is revoked");

    // The operator copies the revocation list to only one node.
    let keys = cluster.dir.path().join("keys");
    let mut command = cluster.network.command("eu", &binary());
    let output = command.args(["keys", "revoke", keys.to_str().unwrap(), "--node", "eu-3"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let began = Instant::now();
    cluster.signal("eu-1", Signal::HUP);
    for node in nodes {
        wait_until(&format!("{node} is rid of eu-3"), || is_rid_of(&cluster, node, "eu-3"));
    }
    // Neither the connection that the thief had nor a new one is of any use.
    assert!(thief.closes_after(b""), "an open connection outlives the revocation");
    let took = began.elapsed();
    for node in nodes {
        assert!(Insider::open(&cluster, node, "eu-3").is_none(), "{node} lets the thief in");
    }
    let mut figures = Figures::default();
    figures.within("a revoked node is cut off by all others after", took, Duration::from_secs(5));
    beside.judge(&mut figures);

    // The revocation survives a restart, and the other nodes keep working.
    cluster.signal("eu-3", Signal::KILL);
    cluster.signal("eu-2", Signal::TERM);
    cluster.wait_end("eu-2");
    cluster.start_node("eu-2");
    cluster.wait_ready();
    assert!(Insider::open(&cluster, "eu-2", "eu-3").is_none());
    figures.verdict();
}
