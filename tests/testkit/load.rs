//! Runs `tidings load` against a node or a cluster.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;

use crate::binary::{binary, command};
use crate::cluster::Cluster;
use crate::figures::{choose, is_full_scale};
use crate::load_report::{COOLDOWN, Report, interrupt};

/// Additional time for replicas to converge in the quick form. It ends as soon as all counts match.
const VERIFY_WITHIN: &str = "10s";

/// The setting that makes a node the target of its region's loads.
pub const LISTEN_ON_LOOPBACK: &str = "announce.udp_listen=[\"127.0.0.1:6969\"]";

/// A running load.
pub struct Load(Child);

impl Load {
    /// Starts a load with `tidings`, which is a command for the binary.
    pub fn spawn(mut tidings: Command, args: &str) -> Self {
        tidings.args(["load", "--json"]).args(args.split_whitespace());
        Self(tidings.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Starts a load against one UDP tracker, optionally pinned to a core.
    pub fn udp(core: Option<u64>, target: SocketAddr, args: &str) -> Self {
        Self::spawn(command(core), &format!("--target udp://{target} {args}"))
    }

    /// Starts a load over the loopback interface of a region, where each source has its own address. Its target is the
    /// node with [`LISTEN_ON_LOOPBACK`].
    pub fn local(cluster: &Cluster, region: &str, args: &str) -> Self {
        Self::spawn(cluster.network.command(region, &binary()), &format!("--target udp://127.0.0.1:6969 {args}"))
    }

    /// Starts a UDP load in `region` that announces to the nodes `at`, then verifies its peers at `verify_at`.
    pub fn start(cluster: &Cluster, region: &str, at: &[&str], verify_at: &[&str], args: &str) -> Self {
        // The test checks the recall itself.
        let mut args = format!("--min-known 0 {args}");
        if !args.contains("--verify-after") {
            args += choose(" --verify-after 1s", " --verify-after 5s");
        }
        if !is_full_scale() {
            args += &format!(" --verify-within {VERIFY_WITHIN}");
        }
        for (flag, nodes) in [("--target", at), ("--verify-at", verify_at)] {
            args.extend(nodes.iter().map(|node| format!(" {flag} udp://{}", cluster.announce(node))));
        }
        Self::spawn(cluster.network.command(region, &binary()), &args)
    }

    /// Starts a light load of well-behaved clients in region eu.
    pub fn background(cluster: &Cluster, nodes: &[&str], seconds: u64) -> Self {
        let args = format!(
            "--mode open --rate 300 --duration {seconds}s --peers 2000 --swarms 100 --sources 20 \
             --distribution uniform --stops 0"
        );
        Self::start(cluster, "eu", nodes, nodes, &args)
    }

    /// Asserts that the load has outlasted its scenario, ends it, and returns its report. At full scale, it runs to
    /// completion instead.
    pub fn end(mut self) -> Report {
        assert!(self.is_running(), "the load ended too early");
        if !is_full_scale() {
            sleep(COOLDOWN);
            interrupt(&self.0);
        }
        self.finish()
    }

    /// Like [`Self::end`], but also at full scale without waiting for the load's duration to pass.
    pub fn interrupt(mut self) -> Report {
        assert!(self.is_running(), "the load ended too early");
        interrupt(&self.0);
        self.finish()
    }

    /// The report must fit into a pipe's buffer, which holds the timeline of about ten minutes.
    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Like [`Self::finish`], but also asserts that the load exits successfully.
    pub fn expect_success(self) -> Report {
        let output = self.0.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Report::read(&output.stdout, &output.stderr)
    }

    /// Ends the load without a report.
    pub fn kill(mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }

    /// Waits for the report. Every phase of a load has its own timeout.
    pub fn finish(self) -> Report {
        let output = self.0.wait_with_output().unwrap();
        Report::read(&output.stdout, &output.stderr)
    }
}

/// Announces `peers` peers to a node, one per swarm. The swarms are disjoint from other loads.
pub fn fill(cluster: &Cluster, node: &str, peers: u32) {
    let args = format!("--fill --duration 0s --seed 99 --swarms {peers} --peers {peers}");
    Load::udp(None, cluster.announce(node), &args).expect_success();
}
