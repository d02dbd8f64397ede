//! Nodes that do not run what the others do, or what is on their disks.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rcgen::{CertificateParams, KeyPair};
use rustix::process::Signal;
use tidings_common::files::replace;
use tidings_testkit::binary::{self, binary};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::tls;
use tidings_testkit::wait::wait_until;

use super::{Fault, assert_line, public, run, wait_for_line, wait_until_healthy};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

#[test]
#[ignore = "slow"]
fn rotated_key_that_one_node_has_not_loaded() {
    let mut cluster = public(Network::loopback(), &NODES, &[]);
    let keys = cluster.dir.path().join("keys");
    for _step in ["add", "use"] {
        let mut rotate = binary::command(None);
        rotate.args(["cluster", "keys", "rotate"]).arg(&keys).arg("connection-ids");
        rotate.succeed();
        cluster.signal("eu-1", Signal::HUP);
        cluster.signal("us-1", Signal::HUP);
    }
    let mut fault = Fault::planted("key not reloaded");
    fault.is_named(&cluster, "eu-1", "status", &["config_drift (eu-2)", "connection ID keys on eu-2 differs"]);
    fault.is_named(&cluster, "eu-1", "status", &["reload_pending (eu-2)", "eu-2/secret", "SIGHUP"]);
    fault.is_named(&cluster, "us-1", "doctor", &["reload_pending (eu-2)"]);
    assert_eq!(cluster.metric("eu-2", "tidings_condition", &["config_drift", "subject=\"eu-2\"", "warning"]), 1.0);

    let secrets = ["secret", "gossip.keys", "read-token"].map(|name| fs::read_to_string(keys.join("eu-2").join(name)));
    let secrets = secrets.map(Result::unwrap).join("\n");
    let reports = [
        run(&cluster, "eu-1", "status --json").1,
        cluster.get("eu-1", "/api/v1/nodes").unwrap(),
        super::logs(&cluster),
    ];
    for line in secrets.lines().filter(|line| !line.starts_with('#')) {
        for part in line.as_bytes().chunks_exact(16) {
            assert!(!reports.iter().any(|report| report.contains(str::from_utf8(part).unwrap())));
        }
    }
    fault.blames_only(&cluster, "eu-1", &["eu-2"]);

    cluster.signal("eu-2", Signal::HUP);
    wait_until_healthy(&cluster, "eu-1");
}

#[test]
#[ignore = "slow"]
fn certificate_without_its_intermediate() {
    let [_, intermediate] = tls::authorities();
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    // Each node has a certificate of its own, which is no difference.
    let [_, (path, leaf), _] = NODES.map(|node| {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["tracker.test".to_owned(), format!("{node}.test")]).unwrap();
        let leaf = params.signed_by(&key, &intermediate).unwrap().pem();
        let [cert_file, key_file] =
            ["pem", "key"].map(|extension| cluster.dir.path().join(format!("{node}.{extension}")));
        replace(&cert_file, format!("{leaf}{}", intermediate.pem()).as_bytes()).unwrap();
        replace(&key_file, key.serialize_pem().as_bytes()).unwrap();
        cluster.launch(node, &[format!("tls.cert_file={cert_file:?}"), format!("tls.key_file={key_file:?}")]);
        (cert_file, leaf)
    });
    wait_until_healthy(&cluster, "eu-1");

    let chain = fs::read(&path).unwrap();
    replace(&path, leaf.as_bytes()).unwrap();
    let mut fault = Fault::planted("missing intermediate");
    fault.is_named(&cluster, "eu-1", "status", &["config_drift (eu-2)", "without an intermediate on eu-2"]);
    fault.blames_only(&cluster, "eu-1", &["eu-2"]);

    replace(&path, b"no certificate").unwrap();
    wait_for_line(&cluster, "eu-1", "status", &["reload_pending (eu-2)", "HTTPS certificate cannot be loaded"]);
    replace(&path, &chain).unwrap();
    wait_until_healthy(&cluster, "eu-1");
}

#[test]
#[ignore = "slow"]
fn change_that_has_reached_all_nodes() {
    let mut cluster = public(Network::loopback(), &NODES, &["rate_limit.requests_per_second=50"]);
    let (_, status) = run(&cluster, "eu-1", "status");
    assert!(!status.contains("Changed in the last hour"), "{status}");
    for node in NODES {
        wait_until("the node has saved its facts", || cluster.dir.path().join(node).join("facts.json").exists());
        cluster.relaunch(node, &["rate_limit.requests_per_second=2".into()]);
        cluster.wait_ready();
    }
    let mut fault = Fault::planted("setting changed everywhere");
    let change = "rate_limit.requests_per_second: 50 to 2, on all nodes";
    let status = fault.is_named(&cluster, "eu-1", "status", &[change]);
    assert_eq!(status.lines().filter(|line| line.ends_with(" ago") && line.contains(", on ")).count(), 1, "{status}");
    fault.is_named(&cluster, "us-1", "lookup 192.0.2.1", &[change]);

    assert_eq!(run(&cluster, "eu-1", "acl add blocked-networks 192.0.2.0/24 --reason test").0, 0);
    wait_for_line(&cluster, "us-1", "status", &["the list blocked-networks: 1 added, on all nodes"]);
    wait_until_healthy(&cluster, "eu-1");
    fault.blames_only(&cluster, "eu-1", &[]);
}

/// Writes a script that runs the binary with 256 file descriptors.
fn with_few_descriptors(cluster: &Cluster) -> PathBuf {
    let script = cluster.dir.path().join("limited");
    fs::write(&script, format!("#!/bin/sh\nulimit -n 256\nexec {:?} \"$@\"\n", binary())).unwrap();
    fs::set_permissions(&script, Permissions::from_mode(0o700)).unwrap();
    script
}

#[test]
#[ignore = "slow"]
fn low_descriptor_limit() {
    let mut cluster = public(Network::loopback(), &NODES, &[]);
    let limited = with_few_descriptors(&cluster);
    let mut doctor = cluster.network.command("eu", &limited);
    doctor.args(["doctor", "--admin", &cluster.admin("eu-2").to_string()]);
    let report = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(!report.is_empty() && !report.contains("open file limit"), "the doctor's own limit is judged: {report}");

    cluster.binary = limited;
    cluster.relaunch("eu-2", &[]);
    let mut fault = Fault::planted("low descriptor limit");
    let status = fault.is_named(&cluster, "eu-1", "status", &["config_drift (eu-2)", "open file limit is 256 on eu-2"]);
    assert_line(&status, &["startup_warning (eu-2)", "LimitNOFILE"]);
    fault.is_named(&cluster, "eu-2", "doctor", &["startup_warning (eu-2)", "open file limit is 256"]);

    cluster.binary = binary();
    cluster.relaunch("eu-2", &[]);
    wait_until_healthy(&cluster, "eu-1");
    fault.blames_only(&cluster, "eu-1", &[]);
}

#[test]
#[ignore = "slow"]
fn standalone_node_reports_its_files() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let [list, key] = ["blocked.txt", "snapshot.key"].map(|name| cluster.dir.path().join(name));
    replace(&list, b"192.0.2.0/24\n").unwrap();
    replace(&key, "5a".repeat(32).as_bytes()).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    let mut settings = vec![format!("acl.blocked_networks_file={list:?}"), format!("node.snapshot_key_file={key:?}")];
    settings.extend(["cluster.seeds=[]", "cluster.gossip_listen=off", "cluster.rpc_listen=off"].map(String::from));
    cluster.launch("eu-1", &settings);
    let shows = |cluster: &Cluster, parts: &[&str]| wait_for_line(cluster, "eu-1", "status", parts);
    shows(&cluster, &["startup_warning (eu-1)", "chmod o="]);
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    shows(&cluster, &["No health condition is raised"]);

    replace(&list, b"not a network\n").unwrap();
    shows(&cluster, &["reload_pending (eu-1)", "acl.blocked_networks_file", "SIGHUP"]);
    cluster.signal("eu-1", Signal::HUP);
    shows(&cluster, &["reload_pending (eu-1)", "the last reload failed", "blocked.txt:1"]);
    replace(&list, b"198.51.100.0/24\n").unwrap();
    cluster.signal("eu-1", Signal::HUP);
    shows(&cluster, &["No health condition is raised"]);

    let config = cluster.config("eu-1");
    let changed = fs::read_to_string(&config).unwrap().replace("threads = 1", "threads = 2");
    replace(&config, changed.as_bytes()).unwrap();
    shows(&cluster, &["reload_pending (eu-1)", "announce.threads", "restart the node"]);
}

#[test]
#[ignore = "slow"]
fn node_that_keeps_crashing() {
    let mut cluster = public(Network::loopback(), &NODES, &[]);
    for _ in 0..3 {
        cluster.signal("eu-2", Signal::KILL);
        cluster.launch("eu-2", &[]);
        cluster.wait_ready();
    }
    let mut fault = Fault::planted("crash loop");
    fault.is_named(&cluster, "eu-1", "status", &["crash_loop (eu-2)", "3 times"]);
    wait_until_healthy(&cluster, "eu-1");
    fault.blames_only(&cluster, "eu-1", &[]);
}
