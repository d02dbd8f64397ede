//! Certificates of nodes that expire soon are renewed while the cluster serves.

use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use super::attacks::clients;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::network::Network;
use tidings_testkit::wait::{settles_at, wait_until};

#[test]
fn links_outlive_the_certificates_that_they_began_with() {
    let nodes = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::new(Network::loopback(), &["cluster.ack=replica"]);
    let keys = cluster.dir.path().join("keys");
    // In seconds.
    let valid = choose(20.0, 120.0);
    let mut renew = cluster.network.command("eu", &binary());
    renew.arg("keys").arg("renew").arg(&keys).args(["--days", &(valid / 86_400.0).to_string()]);
    assert!(renew.output().unwrap().status.success());
    let mut watch = renew.arg("--watch").stdout(Stdio::null()).spawn().unwrap();
    nodes.iter().for_each(|node| cluster.start_node(node));
    cluster.wait_ready();
    let expiry = || cluster.metric("eu-1", "tidings_cluster_certificate_expiry_timestamp_seconds", &[]);

    let before = expiry();
    let load = clients(&cluster, &nodes, (valid * 1.3) as u64);
    sleep(Duration::from_secs_f64(valid * 1.3));
    wait_until("the node has a later certificate", || expiry() > before + valid / 2.0);
    settles_at("all nodes are ready", true, || nodes.iter().all(|node| cluster.is_ready(node)));
    let mut figures = Figures::default();
    load.finish().judge(&mut figures, 0);
    // Only now, or the certificates may expire while the load verifies.
    watch.kill().unwrap();
    watch.wait().unwrap();
    figures.verdict();
}
