//! Nodes with conflicting settings, duplicate ids or foreign keys.

use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

fn keys_setting(cluster: &Cluster, key_dir: &str, node: &str) -> String {
    format!("cluster.keys_dir=\"{}\"", cluster.dir.path().join(key_dir).join(node).display())
}

/// Asserts that the cluster has its two members and serves.
fn assert_healthy(cluster: &Cluster) {
    for node in ["eu-1", "eu-2"] {
        let members = cluster.status(node)["members"].clone();
        let known: Vec<_> = members.as_array().unwrap().iter().map(|member| member["id"].as_str().unwrap()).collect();
        assert_eq!(known, ["eu-1", "eu-2"], "at {node}");
        assert!(members.as_array().unwrap().iter().all(|member| member["state"] == "up"), "{members:#}");
        assert!(http::announce(cluster.announce(node), &[7; 20], 1, "").contains(b"8:interval"));
    }
}

#[test]
#[ignore = "slow"]
fn conflicting_node_exits_with_reason() {
    let mut cluster = Cluster::start(&SIX_NODES[..2], &[]);
    let keys = keys_setting(&cluster, "keys", "eu-9");
    let secret = cluster.dir.path().join("other-secret");
    std::fs::write(&secret, "ab".repeat(32)).unwrap();
    let secret = format!("cluster.secret_file=\"{}\"", secret.display());
    for (setting, key) in [
        ("cluster.partitions=128", "cluster.partitions"),
        ("cluster.replicas_per_region=3", "cluster.replicas_per_region"),
        (&secret, "cluster.secret_file"),
    ] {
        let (status, log) = cluster.run_until_exit("eu-9", &[keys.clone(), setting.into()]);
        // A runtime failure, because only gossip reveals the conflict.
        assert_eq!(status.code(), Some(1), "{setting}: {log}");
        let error = log.lines().last().unwrap();
        assert!(error.starts_with("error: ") && error.contains(key), "{setting}: {error}");
        wait_until("eu-2 logs the conflict", || cluster.count_log_lines("eu-2", key) > 0);
        assert_healthy(&cluster);
    }
    // eu-9's addresses with the id and keys of a running node.
    let mut settings = vec![keys_setting(&cluster, "keys", "eu-1"), "node.id=eu-1".into()];
    let (status, log) = cluster.run_until_exit("eu-9", &settings);
    assert_eq!(status.code(), Some(1), "duplicate id: {log}");
    assert!(log.lines().last().unwrap().contains("also has the id eu-1: give each node a unique node.id"), "{log}");
    assert!(http::announce(cluster.announce("eu-1"), &[7; 20], 1, "").contains(b"8:interval"));
    cluster.wait_ready();
    assert_healthy(&cluster);
    // Another node's keys are rejected at startup.
    settings = vec![keys_setting(&cluster, "keys", "eu-1")];
    let (status, log) = cluster.run_until_exit("eu-9", &settings);
    assert_eq!(status.code(), Some(2), "another node's keys: {log}");
}

#[test]
#[ignore = "slow"]
fn misconfigured_first_node_cannot_stop_others() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let keys = keys_setting(&cluster, "keys", "eu-9");
    cluster.start_node_with("eu-9", &[keys, "cluster.partitions=128".into()]);
    wait_until("the misconfigured node serves", || cluster.try_status("eu-9").is_some());
    let correct = ["eu-1", "eu-2", "us-1"];
    for node in correct.iter() {
        cluster.start_node(node);
    }
    for node in correct {
        wait_until(&format!("{node} is part of the cluster"), || {
            assert!(cluster.is_alive(node), "{node} exited: {}", cluster.log(node));
            cluster.members_up(node) == correct.len() && cluster.report(node, "/readyz")["ready"] == true
        });
    }
    // The misconfigured node keeps running but fails readiness, so load balancers send it no clients.
    wait_until("the misconfigured node is not ready", || {
        let report = cluster.report("eu-9", "/readyz");
        report["ready"] == false && report.to_string().contains("set cluster.partitions")
    });
    assert!(cluster.is_alive("eu-9"));
    let reply = http::announce(cluster.announce("eu-9"), &[7; 20], 1, "");
    assert!(reply.contains(b"13:tracker stale"), "{}", reply.text());
}

#[test]
#[ignore = "slow"]
fn rejects_foreign_keys_and_cluster_names() {
    let mut cluster = Cluster::start(&SIX_NODES[..2], &[]);
    cluster.init_keys(&cluster.dir.path().join("foreign"));
    let foreign = vec![keys_setting(&cluster, "foreign", "eu-9")];
    let other_name = vec![keys_setting(&cluster, "keys", "eu-9"), "cluster.name=other".into()];
    for (settings, what) in [(foreign, "a foreign key"), (other_name, "another cluster's name")] {
        let before = cluster.metric("eu-2", "tidings_gossip_datagrams_total", &["outcome=\"bad_key_or_cluster\""]);
        cluster.start_node_with("eu-9", &settings);
        wait_until(&format!("{what} is counted"), || {
            let now = cluster.metric("eu-2", "tidings_gossip_datagrams_total", &["outcome=\"bad_key_or_cluster\""]);
            now >= before + 3.0
        });
        // The log is rate-limited.
        let line = "compare gossip.keys and cluster.name on both nodes";
        wait_until("the rejection is logged", || cluster.count_log_lines("eu-2", line) > 0);
        assert!(cluster.count_log_lines("eu-2", line) < 10, "{}", cluster.log("eu-2"));
        wait_until("eu-9 serves alone", || cluster.try_status("eu-9").is_some());
        let members = cluster.status("eu-9")["members"].as_array().unwrap().len();
        assert_eq!(members, 1, "{what}: {:#}", cluster.status("eu-9"));
        assert!(cluster.is_alive("eu-9"));
        cluster.signal("eu-9", rustix::process::Signal::KILL);
        assert_healthy(&cluster);
    }
}
