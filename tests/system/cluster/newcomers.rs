//! Nodes that do not belong to the cluster, or are misconfigured.

use tidings_testkit::cluster::{Cluster, SIX};
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

fn node_setting(cluster: &Cluster, key_dir: &str, node: &str) -> String {
    format!("cluster.keys=\"{}\"", cluster.dir.path().join(key_dir).join(node).display())
}

/// Asserts that the cluster has its two members and serves.
fn assert_well(cluster: &Cluster) {
    for node in ["eu-1", "eu-2"] {
        let members = cluster.status(node)["members"].clone();
        let known: Vec<_> = members.as_array().unwrap().iter().map(|member| member["id"].as_str().unwrap()).collect();
        assert_eq!(known, ["eu-1", "eu-2"], "at {node}");
        assert!(members.as_array().unwrap().iter().all(|member| member["state"] == "up"), "{members:#}");
        assert!(http::announce(cluster.announce(node), &[7; 20], 1, "").contains(b"8:interval"));
    }
}

/// A row for `tests/acceptance`: none of these nodes joined.
fn row(name: &str) {
    Figures::default().none(name, 0);
}

/// The number of log lines of a node that contain a text.
fn lines(cluster: &Cluster, node: &str, text: &str) -> usize {
    cluster.log(node).lines().filter(|line| line.contains(text)).count()
}

#[test]
fn nodes_with_other_settings_or_a_taken_name_end() {
    let mut cluster = Cluster::start(&SIX[..2], &[]);
    let keys = node_setting(&cluster, "keys", "eu-9");
    let secret = cluster.dir.path().join("other-secret");
    std::fs::write(&secret, "ab".repeat(32)).unwrap();
    let secret = format!("cluster.secret_file=\"{}\"", secret.display());
    for (setting, key) in [
        ("cluster.partitions=128", "cluster.partitions"),
        ("cluster.replicas_per_region=3", "cluster.replicas_per_region"),
        (&secret, "cluster.secret_file"),
    ] {
        let (status, log) = cluster.run_to_end("eu-9", &[keys.clone(), setting.into()]);
        // Only gossip says so.
        assert_eq!(status.code(), Some(1), "{setting}: {log}");
        let error = log.lines().last().unwrap();
        assert!(error.starts_with("error: ") && error.contains(key), "{setting}: {error}");
        wait_until("the others log it too", || lines(&cluster, "eu-2", key) > 0);
        assert_well(&cluster);
    }
    // eu-9's addresses, but the name and keys of a running node.
    let mut settings = vec![node_setting(&cluster, "keys", "eu-1"), "node.id=eu-1".into()];
    let (status, log) = cluster.run_to_end("eu-9", &settings);
    assert_eq!(status.code(), Some(1), "a taken name: {log}");
    assert!(log.lines().last().unwrap().contains("is called eu-1 too: give every node its own node.id"), "{log}");
    assert!(http::announce(cluster.announce("eu-1"), &[7; 20], 1, "").contains(b"8:interval"));
    // The others took the new process for a restart of eu-1, so they refuse the links of the real one for a moment. Its changes
    // wait in its queues.
    cluster.wait_ready();
    assert_well(&cluster);
    // A node with the keys of another node does not even start.
    settings = vec![node_setting(&cluster, "keys", "eu-1")];
    let (status, log) = cluster.run_to_end("eu-9", &settings);
    assert_eq!(status.code(), Some(2), "another node's keys: {log}");
    row("nodes with other settings, a taken name or another's keys that joined");
}

/// Whether a node is ready, and its report.
fn readiness(cluster: &Cluster, node: &str) -> Option<(bool, String)> {
    let report = cluster.get(node, "/readyz")?;
    Some((serde_json::from_str::<serde_json::Value>(&report).ok()?["ready"].as_bool()?, report))
}

#[test]
fn a_wrong_node_that_was_there_first_ends_no_right_one() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let keys = node_setting(&cluster, "keys", "eu-9");
    cluster.start_node_with("eu-9", &[keys, "cluster.partitions=128".into()]);
    wait_until("the wrong one serves", || cluster.try_status("eu-9").is_some());
    let right = ["eu-1", "eu-2", "us-1"];
    right.iter().for_each(|node| cluster.start_node(node));
    for node in right {
        wait_until(&format!("{node} is part of the cluster"), || {
            assert!(cluster.is_alive(node), "{node} has ended: {}", cluster.log(node));
            let up = cluster.try_status(node).is_some_and(|status| {
                let members = status["members"].as_array().unwrap();
                members.iter().filter(|member| member["state"] == "up").count() == right.len()
            });
            up && readiness(&cluster, node).is_some_and(|(ready, _)| ready)
        });
    }
    // It keeps running, reports the reason, and is not ready, so it gets no clients.
    wait_until("the wrong one is not ready", || {
        readiness(&cluster, "eu-9").is_some_and(|(ready, report)| !ready && report.contains("set cluster.partitions"))
    });
    assert!(cluster.is_alive("eu-9"));
    let answer = http::announce(cluster.announce("eu-9"), &[7; 20], 1, "");
    assert!(answer.contains(b"13:tracker stale"), "{}", answer.text());
    row("right nodes that ended because of a wrong one");
}

#[test]
fn nodes_with_foreign_keys_or_of_another_cluster_never_join() {
    let mut cluster = Cluster::start(&SIX[..2], &[]);
    cluster.make_keys(&cluster.dir.path().join("foreign"));
    let foreign = vec![node_setting(&cluster, "foreign", "eu-9")];
    let other_name = vec![node_setting(&cluster, "keys", "eu-9"), "cluster.name=other".into()];
    for (settings, what) in [(foreign, "a foreign key"), (other_name, "another cluster's name")] {
        let before = cluster.metric("eu-2", "tidings_gossip_datagrams_total", &["outcome=\"bad_key_or_cluster\""]);
        cluster.start_node_with("eu-9", &settings);
        wait_until(&format!("{what} is counted"), || {
            let now = cluster.metric("eu-2", "tidings_gossip_datagrams_total", &["outcome=\"bad_key_or_cluster\""]);
            now >= before + 3.0
        });
        // Logged only now and then, however many datagrams come.
        let line = "compare gossip.keys and cluster.name of both nodes";
        wait_until("it is logged", || lines(&cluster, "eu-2", line) > 0);
        assert!(lines(&cluster, "eu-2", line) < 10, "{}", cluster.log("eu-2"));
        // It is alone, and serves.
        wait_until("it serves", || cluster.try_status("eu-9").is_some());
        let members = cluster.status("eu-9")["members"].as_array().unwrap().len();
        assert_eq!(members, 1, "{what}: {:#}", cluster.status("eu-9"));
        assert!(cluster.is_alive("eu-9"));
        cluster.signal("eu-9", rustix::process::Signal::KILL);
        assert_well(&cluster);
    }
    row("nodes with a foreign key or of another cluster that joined");
}
