//! Renewal of node certificates under load.

use std::process::Stdio;

use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::Load;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::wait::{assert_converges, wait_until};

#[test]
#[ignore = "slow"]
fn cluster_outlives_its_initial_certificates() {
    let nodes = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let keys = cluster.dir.path().join("keys");
    let validity_secs = choose(20.0, 120.0);
    let mut renew = cluster.network.command("eu", &binary());
    renew.args(["cluster", "keys", "renew"]).arg(&keys).args(["--days", &(validity_secs / 86_400.0).to_string()]);
    renew.succeed();
    let mut watch = renew.arg("--watch").stdout(Stdio::null()).spawn().unwrap();
    cluster.start_nodes(&nodes);
    let expiry = || cluster.metric("eu-1", "tidings_cluster_certificate_expiry_timestamp_seconds", &[]);

    let before = expiry();
    // The load outlasts the first certificates.
    let report = Load::background(&cluster, &nodes, (validity_secs * 1.3) as u64).finish();
    wait_until("the node loads a renewed certificate", || expiry() > before + validity_secs / 2.0);
    assert_converges("all nodes are ready", true, || nodes.iter().all(|node| cluster.is_ready(node)));
    let mut figures = Figures::default();
    report.check(&mut figures, 0);
    // Stopped last, or the certificates could expire during verification.
    watch.kill().unwrap();
    watch.wait().unwrap();
    figures.assert_passed();
}
