//! Two hosts, each with a node and keepalived.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::{self, binary};
use tidings_testkit::cluster::readiness;
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::wait::wait_until;

use super::lan::{FLOATING, Lan, addresses};
use crate::real_clients::tracker::issue_certificate;

pub const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-configs/keepalived.conf");
/// Node IDs and host numbers.
const NODES: [(&str, u8); 2] = [("eu-1", 11), ("eu-2", 12)];
/// Covers two passes of the readiness check and the takeover that they could cause.
const SETTLING_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// SIGKILL of the node. keepalived keeps running.
    Kill,
    /// SIGSTOP of the node.
    Pause,
    /// All traffic of the host is dropped, as after a power failure.
    Cut,
}

pub struct Region {
    pub nodes: Vec<Process>,
    keepalived: Vec<Process>,
    pub hosts: [Namespace; 2],
    pub lan: Lan,
    /// Contains `ca.pem` for HTTPS.
    pub directory: TempDir,
    settings: Vec<String>,
}

impl Region {
    /// Starts the nodes with default settings apart from `settings`, and waits until one holds the address.
    pub fn start(keepalived_config: &str, settings: &[&str]) -> Self {
        let lan = Lan::new();
        let directory = TempDir::new().unwrap();
        issue_certificate(directory.path());
        let mut keys = binary::command(None);
        keys.args(["cluster", "keys", "init", "keys", "--node"]).args(NODES.map(|(id, _)| id)).current_dir(&directory);
        keys.succeed();
        let hosts = NODES.map(|(_, host)| lan.add_host(host));
        let start_keepalived = |(host, (id, _)): (&Namespace, (&str, u8))| {
            let mut command = host.command(Path::new("keepalived"));
            command.args(["--dont-fork", "--log-console", "--no-syslog", "--vrrp", "--config-id", id]);
            command.args(["--use-file", keepalived_config]);
            for option in ["pid", "vrrp_pid"] {
                command.arg(format!("--{option}={}/{id}.{option}", directory.path().display()));
            }
            Process::start(&format!("keepalived-{id}"), command)
        };
        let keepalived = hosts.iter().zip(NODES).map(start_keepalived).collect();
        let settings = settings.iter().copied().map(str::to_owned).collect();
        let mut region = Self { nodes: Vec::new(), keepalived, hosts, lan, directory, settings };
        region.nodes = vec![region.spawn(0), region.spawn(1)];
        region.settle();
        region
    }

    fn spawn(&self, node: usize) -> Process {
        let (id, host) = NODES[node];
        let [ip, _] = addresses(host);
        let [seed, _] = addresses(NODES[1 - node].1);
        let own = [
            format!("node.id={id}"),
            "node.region=eu".into(),
            "cluster.name=floating".into(),
            format!("cluster.gossip_listen={ip}:7071"),
            format!("cluster.rpc_listen={ip}:7072"),
            format!("cluster.seeds=[\"{seed}:7071\"]"),
            format!("cluster.keys_dir=keys/{id}"),
            "tls.cert_file=cert.pem".into(),
            "tls.key_file=key.pem".into(),
        ];
        let mut command = self.hosts[node].command(&std::fs::canonicalize(binary()).unwrap());
        command.arg("serve").env("TIDINGS_NODE__DATA_DIR", "off").current_dir(&self.directory);
        command.settings(own.iter().chain(&self.settings));
        Process::start(id, command)
    }

    pub fn restart(&mut self, node: usize) {
        self.nodes[node] = self.spawn(node);
    }

    pub fn inject(&mut self, fault: Fault, node: usize) {
        match fault {
            Fault::Kill => self.nodes[node].signal(Signal::KILL),
            Fault::Pause => self.nodes[node].signal(Signal::STOP),
            Fault::Cut => self.lan.set_cut(NODES[node].1, true),
        }
    }

    pub fn repair(&mut self, fault: Fault, node: usize) {
        match fault {
            Fault::Kill => self.restart(node),
            Fault::Pause => self.nodes[node].signal(Signal::CONT),
            Fault::Cut => self.lan.set_cut(NODES[node].1, false),
        }
    }

    /// Waits until both nodes are ready and keepalived has noticed.
    pub fn settle(&self) {
        let is_ready = |node| {
            let status = self.get(node, "/api/v1/cluster").and_then(|reply| serde_json::from_slice(&reply.body).ok());
            readiness(status, NODES.len()).is_ok() && self.is_ready(node)
        };
        wait_until("both nodes are ready", || is_ready(0) && is_ready(1));
        sleep(SETTLING_TIME);
    }

    pub fn is_ready(&self, node: usize) -> bool {
        self.get(node, "/readyz").is_some_and(|reply| reply.status == 200)
    }

    /// Returns a response of the admin API, or `None` if the node is unreachable.
    pub fn get(&self, node: usize, path: &str) -> Option<http::Reply> {
        self.hosts[node].enter(|| http::send(([127, 0, 0, 1], 7070).into(), &format!("GET {path}"), "").ok())
    }

    /// Returns whether a node's host has the floating IPv4 and IPv6 address.
    pub fn holds(&self, node: usize) -> [bool; 2] {
        let output = self.hosts[node].command(Path::new("ip")).arg("address").output().unwrap();
        addresses(FLOATING).map(|ip| String::from_utf8_lossy(&output.stdout).contains(&format!(" {ip}/")))
    }

    /// Returns the holder, after asserting that there is exactly one.
    #[track_caller]
    pub fn holder(&self) -> usize {
        match [0, 1].map(|node| self.holds(node)) {
            [[true, true], [false, false]] => 0,
            [[false, false], [true, true]] => 1,
            held => panic!("the addresses have no single holder: {held:?}"),
        }
    }

    /// Returns how often a host has taken the addresses.
    pub fn takeovers(&self) -> usize {
        self.keepalived.iter().map(|it| it.log().matches("Entering MASTER STATE").count()).sum()
    }
}
