//! Private announces that wait for a replica, or for a disk that is stalled or full.

use std::path::PathBuf;
use std::process::Command;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::disk::Disk;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::wait::wait_until;

use super::observer::{self, Seen};
use super::{Fault, assert_line, populate, wait_until_healthy, waterfall};
use crate::private::passkey;

/// Starts a private tracker in which the last of `nodes` has its own disk.
fn with_disk(nodes: &[&str], mount: fn(PathBuf) -> Disk) -> (Cluster, Disk) {
    let settings: &[&str] = if nodes.len() == 1 { &["cluster.seeds=[]"] } else { &[] };
    let mut cluster = Cluster::private(Network::loopback(), &[], settings);
    let disk = mount(cluster.dir.path().join(nodes[nodes.len() - 1]));
    cluster.launch_nodes(nodes);
    populate(&cluster, nodes[0], 1);
    (cluster, disk)
}

#[test]
#[ignore = "needs root, ip"]
fn distant_replica() {
    let nodes = ["eu-1", "us-1"];
    let cluster = Cluster::private(Network::wan(&[("eu", "us", Wan::round_trip_millis(280))]), &nodes, &[]);
    populate(&cluster, "eu-1", 1);
    let mut fault = Fault::planted("distant replica");
    assert_eq!(observer::with_passkey(&mut fault, &cluster, "eu-1", &passkey(1), 15), [Seen::Served; 15]);
    fault.is_named(&cluster, "eu-1", "lookup user1", &["slow", "accounting.replicate", "us-1"]);
    let trace = waterfall(&cluster, "eu-1", "trace --slow", &["accounting.replicate"]);
    assert_line(&trace, &["accounting.replicate", "server.address=us-1"]);
    fault.blames_only(&cluster, "eu-1", &[]);
}

#[test]
#[ignore = "needs root, mount, mkfs.ext4, fsfreeze"]
fn stalled_disk_is_named_and_bypassed() {
    let (cluster, disk) = with_disk(&["eu-1", "eu-2"], Disk::ext4);
    Command::new("fsfreeze").arg("--freeze").arg(disk.path()).succeed();
    let mut fault = Fault::planted("stalled disk");
    assert_eq!(observer::with_passkey(&mut fault, &cluster, "eu-1", &passkey(1), 21), [Seen::Served; 21]);
    fault.is_named(&cluster, "eu-1", "status", &["error: disk_stalled (eu-2)"]);
    let trace = waterfall(&cluster, "eu-1", "trace --failed", &["accounting.replicate at eu-2: timeout"]);
    assert_line(&trace, &["accounting.replicate", "failed: timeout", "server.address=eu-2"]);
    assert_line(&trace, &["accounting.write"]);
    let quick = cluster.metric("eu-1", "tidings_announce_duration_seconds_bucket", &["le=\"1.0\""]);
    assert!(quick >= 19.0, "only {quick} announces did not wait for the stalled disk");
    fault.blames_only(&cluster, "eu-1", &["eu-2"]);
    Command::new("fsfreeze").arg("--unfreeze").arg(disk.path()).succeed();
    wait_until_healthy(&cluster, "eu-1");
}

#[test]
#[ignore = "needs root, mount"]
fn full_disk() {
    let (cluster, disk) = with_disk(&["eu-1"], |path| Disk::tmpfs(path, 32 << 20));
    let mut fault = Fault::planted("working disk");
    assert_eq!(observer::with_passkey(&mut fault, &cluster, "eu-1", &passkey(1), 15), [Seen::Served; 15]);
    fault.blames_only(&cluster, "eu-1", &[]);

    disk.fill();
    let mut fault = Fault::planted("full disk");
    wait_until("the journal is full", || observer::failure(&cluster, "eu-1", &passkey(1), 0).is_some());
    assert_eq!(observer::with_passkey(&mut fault, &cluster, "eu-1", &passkey(1), 5), [Seen::Failed; 5]);
    fault.is_named(&cluster, "eu-1", "status", &["error: disk_failing (eu-1)", "No space left on device"]);
    let trace = waterfall(&cluster, "eu-1", "trace --failed", &["unrecorded"]);
    assert_line(&trace, &["accounting.write", "failed: write_failed"]);
    fault.blames_only(&cluster, "eu-1", &["eu-1"]);
}
