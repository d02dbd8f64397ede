//! Emergency mode, which an operator begins at one node.

use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::wait::wait_until;

/// `tidings emergency` at us-1.
fn emergency(cluster: &Cluster, arguments: &[&str]) {
    let mut command = cluster.network.command("us", &binary());
    command.arg("emergency").args(arguments).args(["--reason", "an exercise", "--ops"]);
    command.arg(format!("{}:7070", cluster.network.ip("us-1")));
    command.arg("--token-file").arg(cluster.dir.path().join("keys/us-1/ops-token"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn emergency_mode_holds_on_all_nodes_and_ends_by_itself() {
    let nodes = ["eu-1", "us-1", "ap-1"];
    let cluster = Cluster::start(&nodes, &[]);
    let are = |on: f64| nodes.iter().all(|node| cluster.metric(node, "tidings_emergency_mode", &[]) == on);
    assert!(are(0.0));
    emergency(&cluster, &["begin", "--for", "15s"]);
    wait_until("all nodes are in emergency mode", || are(1.0));
    wait_until("it is over", || are(0.0));
}

#[test]
fn it_begins_by_itself_when_a_region_is_lost() {
    let mut cluster = Cluster::start(&["eu-1", "us-1", "ap-1"], &["emergency.after_region_loss=2"]);
    let are = |cluster: &Cluster, on: f64| {
        ["eu-1", "us-1"].iter().all(|node| cluster.metric(node, "tidings_emergency_mode", &[]) == on)
    };
    assert!(are(&cluster, 0.0));
    cluster.signal("ap-1", Signal::KILL);
    wait_until("the others are in emergency mode", || are(&cluster, 1.0));
    let report = cluster.get("eu-1", "/api/v1/emergency").unwrap();
    assert!(report.contains("region ap has no node that holds partitions"), "{report}");

    // If an operator ends it, it does not begin again while the region is lost.
    emergency(&cluster, &["end"]);
    wait_until("the others are in it no more", || are(&cluster, 0.0));
    std::thread::sleep(Duration::from_secs(4));
    assert!(are(&cluster, 0.0), "it has begun again");
}
