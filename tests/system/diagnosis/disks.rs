//! Private announces that wait for a replica, or for a disk that is stalled or full.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use tidings_testkit::delay_line::Wan;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::observer::{self, Seen};
use super::{Fault, assert_line, populate, wait_until_healthy, waterfall};
use crate::private::{Site, passkey};

/// A file system of its own for a node's data directory.
struct Disk(PathBuf);

impl Disk {
    /// Mounts a file system that is full as soon as a file has taken all its space.
    fn tmpfs(path: PathBuf) -> Self {
        fs::create_dir(&path).unwrap();
        system("mount -t tmpfs -o size=32m,mode=700 tmpfs", &[&path]);
        Self(path)
    }

    /// Mounts a file system that can be frozen.
    fn ext4(path: PathBuf) -> Self {
        let image = path.with_extension("img");
        fs::create_dir(&path).unwrap();
        File::create(&image).unwrap().set_len(64 << 20).unwrap();
        system("mkfs.ext4 -q -m 0", &[&image]);
        system("mount -o loop", &[&image, &path]);
        system("chmod 700", &[&path]);
        Self(path)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // It may not be frozen.
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).output();
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn system(command: &str, paths: &[&Path]) {
    let (program, arguments) = command.split_once(' ').unwrap();
    assert!(Command::new(program).args(arguments.split(' ')).args(paths).status().unwrap().success(), "{command}");
}

/// Starts a private tracker in which the last of `nodes` has its own disk.
fn with_disk(nodes: &[&str], mount: fn(PathBuf) -> Disk) -> (Site, Disk) {
    let settings: &[&str] = if nodes.len() == 1 { &["cluster.seeds=[]"] } else { &[] };
    let mut site = Site::start(Network::loopback(), &[], settings);
    let disk = mount(site.dir.path().join(nodes[nodes.len() - 1]));
    for node in nodes {
        site.launch(node, &[]);
    }
    populate(&site, nodes[0], 1);
    (site, disk)
}

#[test]
#[ignore = "needs root, ip"]
fn distant_replica() {
    let nodes = ["eu-1", "us-1"];
    let site = Site::start(Network::wan(&[("eu", "us", Wan::round_trip_millis(280))]), &nodes, &[]);
    populate(&site, "eu-1", 1);
    let mut fault = Fault::planted("distant replica");
    assert_eq!(observer::with_passkey(&mut fault, &site, "eu-1", &passkey(1), 15), [Seen::Served; 15]);
    fault.is_named(&site, "eu-1", "lookup user1", &["slow", "accounting.replicate", "us-1"]);
    let trace = waterfall(&site, "eu-1", "trace --slow", &["accounting.replicate"]);
    assert_line(&trace, &["accounting.replicate", "server.address=us-1"]);
    fault.blames_only(&site, "eu-1", &[]);
}

#[test]
#[ignore = "needs root, mount, mkfs.ext4, fsfreeze"]
fn stalled_disk_is_named_and_bypassed() {
    let (site, disk) = with_disk(&["eu-1", "eu-2"], Disk::ext4);
    system("fsfreeze --freeze", &[&disk.0]);
    let mut fault = Fault::planted("stalled disk");
    assert_eq!(observer::with_passkey(&mut fault, &site, "eu-1", &passkey(1), 21), [Seen::Served; 21]);
    fault.is_named(&site, "eu-1", "status", &["error: disk_stalled (eu-2)"]);
    let trace = waterfall(&site, "eu-1", "trace --slow", &["accounting.replicate at eu-2: timeout"]);
    assert_line(&trace, &["accounting.replicate", "failed: timeout", "server.address=eu-2"]);
    assert_line(&trace, &["accounting.write"]);
    let quick = site.metric("eu-1", "tidings_announce_duration_seconds_bucket", &["le=\"1.0\""]);
    assert!(quick >= 19.0, "only {quick} announces did not wait for the stalled disk");
    fault.blames_only(&site, "eu-1", &["eu-2"]);
    system("fsfreeze --unfreeze", &[&disk.0]);
    wait_until_healthy(&site, "eu-1");
}

#[test]
#[ignore = "needs root, mount"]
fn full_disk() {
    let (site, disk) = with_disk(&["eu-1"], Disk::tmpfs);
    let mut fault = Fault::planted("working disk");
    assert_eq!(observer::with_passkey(&mut fault, &site, "eu-1", &passkey(1), 15), [Seen::Served; 15]);
    fault.blames_only(&site, "eu-1", &[]);

    fs::write(disk.0.join("filler"), vec![1; 33 << 20]).unwrap_err();
    let mut fault = Fault::planted("full disk");
    wait_until("the journal is full", || observer::failure(&site, "eu-1", &passkey(1), 0).is_some());
    assert_eq!(observer::with_passkey(&mut fault, &site, "eu-1", &passkey(1), 5), [Seen::Failed; 5]);
    fault.is_named(&site, "eu-1", "status", &["error: disk_failing (eu-1)", "No space left on device"]);
    let trace = waterfall(&site, "eu-1", "trace --failed", &["unrecorded"]);
    assert_line(&trace, &["accounting.write", "failed: write_failed"]);
    fault.blames_only(&site, "eu-1", &["eu-1"]);
}
