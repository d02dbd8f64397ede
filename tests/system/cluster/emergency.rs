//! Cluster-wide emergency mode.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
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

#[test]
#[ignore = "slow"]
fn region_loss_starts_emergency_mode() {
    let mut cluster = Cluster::start(
        &["eu-1", "us-1", "ap-1"],
        &["emergency.region_loss_delay=2s", "emergency.region_loss_min_rate=20"],
    );
    let all_report = |cluster: &Cluster, value: f64| {
        ["eu-1", "us-1"].iter().all(|node| cluster.metric(node, "tidings_emergency_mode", &[]) == value)
    };
    assert!(all_report(&cluster, 0.0));
    cluster.signal("ap-1", Signal::KILL);
    wait_until("the region is lost", || cluster.metric("eu-1", "tidings_cluster_members", &["down"]) == 1.0);
    std::thread::sleep(Duration::from_secs(4));
    assert!(all_report(&cluster, 0.0), "an idle cluster has no load to shed");
    let announce = |port| cluster.network.enter("eu", || http::announce(cluster.announce("eu-1"), &[1; 20], port, ""));
    let reports_under_load = |value| {
        for port in 1..=20 {
            announce(port);
        }
        all_report(&cluster, value)
    };
    wait_until("emergency mode starts", || reports_under_load(1.0));
    for (command, text) in [(&["status"][..], "emergency mode"), (&["doctor"], "emergency mode")] {
        let mut tidings = cluster.network.command("eu", &binary());
        let output = tidings.args(command).arg("--admin").arg(cluster.admin("eu-1").to_string()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(text), "{command:?}: {output:?}");
    }
    let report = cluster.get("eu-1", "/api/v1/emergency").unwrap();
    assert!(report.contains("region ap has no node that holds partitions"), "{report}");

    // Once an operator stops it, the same outage does not restart it.
    emergency(&cluster, &["stop"]);
    wait_until("emergency mode stops", || all_report(&cluster, 0.0));
    let end = Instant::now() + Duration::from_secs(4);
    while Instant::now() < end {
        assert!(reports_under_load(0.0), "emergency mode restarted");
    }
}
