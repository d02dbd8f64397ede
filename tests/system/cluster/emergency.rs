//! Cluster-wide emergency mode.

use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::wait::wait_until;

/// Runs `tidings emergency` against us-1.
fn emergency(cluster: &Cluster, arguments: &[&str]) {
    let mut command = cluster.network.command("us", &binary());
    command.arg("emergency").args(arguments).args(["--reason", "an exercise", "--admin"]);
    command.arg(format!("{}:7070", cluster.network.ip("us-1")));
    command.arg("--token-file").arg(cluster.dir.path().join("keys/us-1/admin-token"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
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

#[test]
#[ignore = "slow"]
fn region_loss_starts_emergency_mode() {
    let mut cluster = Cluster::start(&["eu-1", "us-1", "ap-1"], &["emergency.region_loss_delay=2s"]);
    let all_report = |cluster: &Cluster, value: f64| {
        ["eu-1", "us-1"].iter().all(|node| cluster.metric(node, "tidings_emergency_mode", &[]) == value)
    };
    assert!(all_report(&cluster, 0.0));
    cluster.signal("ap-1", Signal::KILL);
    wait_until("emergency mode starts", || all_report(&cluster, 1.0));
    let report = cluster.get("eu-1", "/api/v1/emergency").unwrap();
    assert!(report.contains("region ap has no node that holds partitions"), "{report}");

    // Once an operator stops it, the same outage does not restart it.
    emergency(&cluster, &["stop"]);
    wait_until("emergency mode stops", || all_report(&cluster, 0.0));
    std::thread::sleep(Duration::from_secs(4));
    assert!(all_report(&cluster, 0.0), "emergency mode restarted");
}
