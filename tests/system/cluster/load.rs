//! `tidings load` on a cluster.

use std::process::{Child, Stdio};

use tidings_common::clock::{Clock, SystemClock};

use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::is_full;
use tidings_testkit::load_report::{PATIENCE, end_after_scenario};
pub use tidings_testkit::load_report::{Recall, Report};

/// The time, in milliseconds since the Unix epoch.
pub fn now_millis() -> u64 {
    SystemClock::start().now().wall_millis
}

/// Time between the end of a load and the check of its peers.
const VERIFY_AFTER: &str = "5s";
/// How much longer the quick form waits for a busy machine to replicate them. A test that loses a peer waits all of it.
const VERIFY_WITHIN: &str = "20s";

/// A running load.
pub struct Load(Child);

impl Load {
    /// Starts one in a region, which announces to the nodes `at` by UDP and verifies the peers at others afterwards.
    pub fn start(cluster: &Cluster, region: &str, at: &[&str], verify_at: &[&str], args: &str) -> Self {
        let mut command = cluster.network.command(region, &binary());
        // The test itself judges how many peers are known.
        command.args(["load", "--json", "--min-known", "0"]).args(args.split_whitespace());
        if !args.contains("--verify-after") {
            command.args(["--verify-after", VERIFY_AFTER]);
        }
        if !is_full() {
            command.args(PATIENCE).args(["--verify-within", VERIFY_WITHIN]);
        }
        for (flag, nodes) in [("--target", at), ("--verify-at", verify_at)] {
            nodes.iter().for_each(|node| _ = command.args([flag, &url(cluster, node)]));
        }
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Like [`Self::finish`], for a load that has to outlast its scenario, which is over now.
    pub fn end(mut self) -> Report {
        end_after_scenario(&mut self.0);
        self.finish()
    }

    /// Waits for the end of a load that only verifies.
    pub fn finish_verify(self) -> Recall {
        self.finish().recall()
    }

    /// Waits for its end. Every step of a load has a deadline.
    pub fn finish(self) -> Report {
        let output = self.0.wait_with_output().unwrap();
        Report::read(&output.stdout, &output.stderr)
    }
}

/// The URL of a node for UDP clients.
pub fn url(cluster: &Cluster, node: &str) -> String {
    format!("udp://{}", cluster.announce(node))
}
