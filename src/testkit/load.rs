//! Runs `tidings load` against a cluster.

use std::process::{Child, Stdio};

use tidings_common::clock::{Clock, SystemClock};
use tidings_testkit::binary::{binary, command};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::{choose, is_full_scale};
pub use tidings_testkit::load_report::Report;
use tidings_testkit::load_report::{end_after_scenario, interrupt};

/// Returns the Unix time in milliseconds.
pub fn now_millis() -> u64 {
    SystemClock::start().now().wall_millis
}

/// Additional time for replicas to converge in the quick form. It ends as soon as all counts match.
const VERIFY_WITHIN: &str = "10s";

/// A running load.
pub struct Load(Child);

impl Load {
    /// Starts a UDP load in `region` that announces to the nodes `at`, then verifies its peers at `verify_at`.
    pub fn start(cluster: &Cluster, region: &str, at: &[&str], verify_at: &[&str], args: &str) -> Self {
        let mut command = cluster.network.command(region, &binary());
        // The test checks the recall itself.
        command.args(["load", "--json", "--min-known", "0"]).args(args.split_whitespace());
        if !args.contains("--verify-after") {
            command.args(["--verify-after", choose("1s", "5s")]);
        }
        if !is_full_scale() {
            command.args(["--verify-within", VERIFY_WITHIN]);
        }
        for (flag, nodes) in [("--target", at), ("--verify-at", verify_at)] {
            for node in nodes.iter() {
                command.args([flag, &url(cluster, node)]);
            }
        }
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Starts a light load of well-behaved clients in region eu.
    pub fn background(cluster: &Cluster, nodes: &[&str], seconds: u64) -> Self {
        let args = format!(
            "--mode open --rate 300 --duration {seconds}s --peers 2000 --swarms 100 --sources 20 \
             --distribution uniform --stops 0"
        );
        Self::start(cluster, "eu", nodes, nodes, &args)
    }

    /// Asserts that the load has outlasted its scenario, ends it, and returns its report.
    pub fn end(mut self) -> Report {
        end_after_scenario(&mut self.0);
        self.finish()
    }

    /// Like [`Self::end`], but also at full scale without waiting for the load's duration to pass.
    pub fn interrupt(mut self) -> Report {
        assert!(self.0.try_wait().unwrap().is_none(), "the load ended too early");
        interrupt(&self.0);
        self.finish()
    }

    /// Waits for the report. Every phase of a load has its own timeout.
    pub fn finish(self) -> Report {
        let output = self.0.wait_with_output().unwrap();
        Report::read(&output.stdout, &output.stderr)
    }
}

/// Announces `peers` peers to a node, one per swarm. The swarms are disjoint from other loads.
pub fn fill(cluster: &Cluster, node: &str, peers: u32) {
    let target = url(cluster, node);
    let args = format!("load --target {target} --fill --duration 0s --seed 99 --swarms {peers} --peers {peers}");
    let output = command(None).args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn url(cluster: &Cluster, node: &str) -> String {
    format!("udp://{}", cluster.announce(node))
}
