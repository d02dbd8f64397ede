//! Runs `tidings load` over the loopback interface of a region, where each source has its own address.

use std::process::{Child, Stdio};

use super::binary::binary;
use super::cluster::Cluster;
use super::load_report::{Report, interrupt};

/// The setting that makes a node the target of its region's loads.
pub const LISTEN_ON_LOOPBACK: &str = "announce.udp_listen=[\"127.0.0.1:6969\"]";

/// A running load. It is killed when the thread that started it exits.
pub struct LocalLoad(Child);

impl LocalLoad {
    pub fn start(cluster: &Cluster, region: &str, args: &str) -> Self {
        let mut command = cluster.network.command(region, &binary());
        command.args(["load", "--json", "--target", "udp://127.0.0.1:6969"]).args(args.split_whitespace());
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// The report must fit into a pipe's buffer, which holds the timeline of about ten minutes.
    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Ends the load early.
    pub fn stop(self) -> Report {
        interrupt(&self.0);
        self.finish()
    }

    /// Waits for the report. Every phase of a load has its own timeout.
    pub fn finish(self) -> Report {
        let output = self.0.wait_with_output().unwrap();
        Report::read(&output.stdout, &output.stderr)
    }
}
