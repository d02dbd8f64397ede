//! Revocation of a compromised node under load.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::process::Run;
use tidings_testkit::wait::wait_until;

use super::internal_ports::Insider;
use super::under_attack::ClientMonitor;

#[test]
#[ignore = "slow"]
fn revoked_node_is_evicted_permanently() {
    let nodes = ["eu-1", "eu-2", "us-1"];
    let mut cluster = Cluster::start(&[&nodes[..], &["eu-3"]].concat(), &[]);
    let monitor = ClientMonitor::start(&cluster, &nodes);
    let attacker = Insider::open(&cluster, "eu-2", "eu-3").expect("rejected before the revocation");

    // Only eu-1 is signalled to reload the revocation list.
    let keys = cluster.dir.path().join("keys");
    let mut command = cluster.network.command("eu", &binary());
    command.args(["cluster", "keys", "revoke", keys.to_str().unwrap(), "--node", "eu-3"]).succeed();
    let start = Instant::now();
    cluster.signal("eu-1", Signal::HUP);
    for node in nodes {
        wait_until(&format!("{node} evicts eu-3"), || cluster.member(node, "eu-3")["state"] != "up");
    }
    assert!(attacker.closes_after(b""), "an open connection survived the revocation");
    let elapsed = start.elapsed();
    for node in nodes {
        assert!(Insider::open(&cluster, node, "eu-3").is_none(), "{node} accepts the revoked certificate");
    }
    let mut figures = Figures::default();
    figures.within("time to evict a revoked node", elapsed, Duration::from_secs(5));
    monitor.check(&mut figures);

    // The revocation survives a restart, and the other nodes keep working.
    cluster.signal("eu-3", Signal::KILL);
    cluster.stop("eu-2");
    cluster.start_node("eu-2");
    cluster.wait_ready();
    assert!(Insider::open(&cluster, "eu-2", "eu-3").is_none());
    figures.assert_passed();
}
