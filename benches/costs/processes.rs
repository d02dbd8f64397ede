//! Starts nodes and loads, each on their own core.

use std::net::SocketAddr;
use std::process::{Child, Command};

use anyhow::{Result, ensure};
use tidings_testkit::binary::directory_of;
use tidings_testkit::load_report;
use tidings_testkit::pinned::{LOAD_CORE, SERVER_CORE};
use tidings_testkit::tracker::TrackerProcess;

/// Fails with `remedy` unless `program` is in `PATH`.
pub fn require(program: &str, remedy: &str) -> Result<()> {
    ensure!(directory_of(program).is_some(), "{program} is not in PATH: {remedy}");
    Ok(())
}

/// Pins all threads of a process to a core. Its future children inherit that.
pub fn pin(pid: u32, core: usize) {
    let output =
        Command::new("taskset").args(["-a", "-p", "-c", &core.to_string(), &pid.to_string()]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Starts a standalone tracker with one thread on the server's core.
pub fn start_tracker(settings: &[&str]) -> TrackerProcess {
    let settings: Vec<String> = ["announce.threads=1"].iter().chain(settings).map(ToString::to_string).collect();
    TrackerProcess::start_with(Some(SERVER_CORE as u64), &settings, &[])
}

/// Starts `tidings load` against a UDP tracker, on the load generator's core.
pub fn spawn_load(target: SocketAddr, args: &str) -> Child {
    load_report::spawn(Some(LOAD_CORE as u64), target, args)
}
