//! Cluster-wide emergency mode.

use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::process::Run;
use tidings_testkit::wait::wait_until;

/// Runs `tidings cluster emergency` against us-1.
fn emergency(cluster: &Cluster, arguments: &[&str]) {
    let mut command = cluster.network.command("us", &binary());
    command.args(["cluster", "emergency"]).args(arguments).args(["--reason", "an exercise", "--admin"]);
    command.arg(cluster.admin("us-1").to_string());
    command.arg("--token-file").arg(cluster.dir.path().join("keys/us-1/admin-token"));
    command.succeed();
}

#[test]
#[ignore = "slow"]
fn emergency_mode_replicates_and_expires() {
    let nodes = ["eu-1", "us-1", "ap-1"];
    let cluster = Cluster::start(&nodes, &[]);
    let all_report = |value: f64| nodes.iter().all(|node| cluster.metric(node, "tidings_emergency_mode", &[]) == value);
    assert!(all_report(0.0));
    emergency(&cluster, &["start", "--for", "15s"]);
    wait_until("all nodes are in emergency mode", || all_report(1.0));
    wait_until("emergency mode expires", || all_report(0.0));
}
