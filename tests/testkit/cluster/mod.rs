//! A cluster of tracker processes configured from `cluster-configs/`.

pub mod private;
mod routine;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::binary::binary;
use crate::collector::Receiver;
use crate::http;
use crate::metrics::Metrics;
use crate::network::Network;
use crate::process::{Process, Run};
use crate::traffic::Background;
use crate::udp_client::Client;
use crate::wait::{wait_for, wait_for_ok, wait_until};

/// The nodes that have a file in `cluster-configs/`.
pub const SIX_NODES: [&str; 6] = ["eu-1", "eu-2", "us-1", "us-2", "ap-1", "ap-2"];

/// A setting for tests that need the owner itself to answer. By default, a busy machine causes hedges and suspicions,
/// and a replica's reply may lack the latest announces.
pub const NO_HEDGING: &str = "cluster.hedge_delay=10s";

/// A stalled node is stopped for `stopped` of every `period`.
#[derive(Clone, Copy)]
pub struct Cycle {
    pub stopped: Duration,
    pub period: Duration,
}

/// A running cluster. Dropping it kills all nodes.
pub struct Cluster {
    nodes: BTreeMap<String, Process>,
    /// In private mode, the nodes that were or will be launched. A new private cluster waits for all seeds, so no others
    /// may be among them. `None` keeps the seeds of `cluster-configs/`.
    seeds: Option<BTreeSet<String>>,
    /// `--set` overrides for all nodes.
    settings: Vec<String>,
    /// Environment variables for nodes started from now on.
    pub environment: Vec<(&'static str, &'static str)>,
    /// The binary of nodes started from now on.
    pub binary: PathBuf,
    /// Set if the test does only [routine work](Self::routine).
    collector: Option<Receiver>,
    pub dir: TempDir,
    /// Dropped last, because that releases the addresses to other clusters.
    pub network: Network,
}

impl Cluster {
    /// Starts nodes on a loopback network and waits until they are ready.
    pub fn start(nodes: &[&str], settings: &[&str]) -> Self {
        Self::start_on(Network::loopback(), nodes, settings)
    }

    /// Starts nodes on `network` and waits until they are ready.
    pub fn start_on(network: Network, nodes: &[&str], settings: &[&str]) -> Self {
        let mut cluster = Self::new(network, settings);
        cluster.start_nodes(nodes);
        cluster
    }

    /// Creates an empty cluster and its keys.
    pub fn new(network: Network, settings: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        // Tests in a namespace reach the admin API from non-loopback addresses.
        let readers = matches!(network, Network::Namespaces(_)).then_some("admin.trusted_readers=[\"10.77.0.0/16\"]");
        let settings = settings.iter().copied().chain(readers).map(str::to_owned).collect();
        let nodes = BTreeMap::new();
        let cluster = Self {
            nodes,
            seeds: None,
            settings,
            environment: Vec::new(),
            binary: binary(),
            collector: None,
            dir,
            network,
        };
        cluster.init_keys(&cluster.dir.path().join("keys"));
        cluster
    }

    /// Runs `tidings cluster keys init` for all nodes that tests start.
    pub fn init_keys(&self, dir: &Path) {
        let mut command = self.network.command("eu", &self.binary);
        command.args(["cluster", "keys", "init"]).arg(dir).arg("--node");
        command.args(SIX_NODES).args(["eu-3", "us-3", "ap-3", "eu-9"]).succeed();
    }

    /// Writes a node's configuration for this network and returns its path.
    ///
    /// A node without a file in `cluster-configs/` is derived from the first node of its region.
    pub fn config(&self, node: &str) -> PathBuf {
        let (region, number) = node.split_once('-').unwrap();
        let file =
            |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../cluster-configs/{name}.toml"));
        let own = fs::read_to_string(file(node)).ok();
        let text = own.unwrap_or_else(|| {
            let first = fs::read_to_string(file(&format!("{region}-1"))).unwrap();
            let seeds = first.lines().find(|line| line.starts_with("seeds")).unwrap().to_owned();
            let address = seeds.split('"').nth(1).unwrap();
            let net = address.rsplit_once('.').unwrap().0;
            let other =
                first.replace(&format!("{region}-1"), node).replace(&format!("{net}.1:"), &format!("{net}.{number}:"));
            let new_seeds = other.lines().find(|line| line.starts_with("seeds")).unwrap().to_owned();
            other.replace(&new_seeds, &seeds)
        });
        let keys = self.dir.path().join("keys");
        let text = text.replace("cluster-configs/keys", keys.to_str().unwrap());
        // Each start names the node's directory, or none.
        let text = text.replace("data_dir =", "# data_dir =");
        let path = self.dir.path().join(format!("{node}.toml"));
        let text = text.replace("127.0.", &self.network.prefix());
        // A node that is starting could otherwise read the file while it is empty.
        if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            fs::write(&path, text).unwrap();
        }
        path
    }

    /// Starts or restarts a node without waiting for it.
    pub fn start_node(&mut self, node: &str) {
        self.start_node_with(node, &[]);
    }

    /// Starts or restarts a node with additional `--set` overrides. Unless they say otherwise, it has no disk.
    pub fn start_node_with(&mut self, node: &str, settings: &[String]) {
        let region = node.split_once('-').unwrap().0;
        let log = self.dir.path().join(format!("{node}.log"));
        let mut command = self.network.command(region, &self.binary);
        command.arg("serve").arg("--config").arg(self.config(node)).envs(self.environment.iter().copied());
        self.export_traces(&mut command);
        command.settings(["node.data_dir=off"]).settings(&self.settings).settings(settings);
        self.nodes.insert(node.to_owned(), Process::logging_to(command, &log));
    }

    /// Starts nodes, and waits until the whole cluster is ready.
    pub fn start_nodes(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.start_node(node);
        }
        self.wait_ready();
    }

    /// Like [`Self::start_node_with`], but the node keeps its data in [`Self::data_dir`].
    pub fn launch(&mut self, node: &str, settings: &[String]) {
        let mut own = vec![format!("node.data_dir={}", self.data_dir(node).display())];
        if let Some(seeds) = &mut self.seeds {
            seeds.insert(node.to_owned());
            let addrs: Vec<_> = self.seeds.iter().flatten().map(|seed| self.gossip(seed).to_string()).collect();
            own.push(format!("cluster.seeds={addrs:?}"));
        }
        self.start_node_with(node, &[&own, settings].concat());
    }

    /// Launches nodes, and waits until the whole cluster is ready.
    pub fn launch_nodes(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.launch(node, &[]);
        }
        self.wait_ready();
    }

    /// Sends SIGTERM to a node, and asserts that it exits successfully.
    #[track_caller]
    pub fn stop(&mut self, node: &str) {
        self.nodes.remove(node).unwrap().shut_down();
    }

    /// Stops a node and launches it again, without waiting for it.
    #[track_caller]
    pub fn relaunch(&mut self, node: &str, settings: &[String]) {
        self.stop(node);
        self.launch(node, settings);
    }

    pub fn data_dir(&self, node: &str) -> PathBuf {
        self.dir.path().join(node)
    }

    /// Returns `tidings ARGUMENTS` with the admin address and token of a launched node.
    pub fn command(&self, node: &str, arguments: &str) -> Command {
        let mut command = self.network.command(&node[..2], &binary());
        command.args(arguments.split_whitespace()).args(["--admin", &self.admin(node).to_string()]);
        command.arg("--token-file").arg(self.data_dir(node).join("admin-token"));
        command
    }

    /// Runs a command against a node. Returns its standard output, or its standard error if it fails.
    pub fn try_run(&self, node: &str, arguments: &str, input: &str) -> Result<String, String> {
        let mut command = self.command(node, arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    #[track_caller]
    pub fn json(&self, node: &str, arguments: &str) -> Value {
        serde_json::from_str(&self.try_run(node, &format!("{arguments} --json"), "").unwrap()).unwrap()
    }

    /// Runs `call` in a node's network, with the address of its frontends.
    pub fn at<T: Send>(&self, node: &str, call: impl FnOnce(SocketAddr) -> T + Send) -> T {
        self.network.enter(&node[..2], || call(self.announce(node)))
    }

    /// Connects to a node over UDP, from its own address.
    pub fn client(&self, node: &str) -> Client {
        self.at(node, Client::new)
    }

    /// Runs a node that is expected to exit, and returns its exit status and log.
    pub fn run_until_exit(&mut self, node: &str, settings: &[String]) -> (ExitStatus, String) {
        self.start_node_with(node, settings);
        (self.wait_for_exit(node), self.log(node))
    }

    /// Waits until every node sees all others up and holds its assigned partitions, and in private mode until it has
    /// the users and totals.
    pub fn wait_ready(&self) {
        let names: Vec<&str> = self.nodes.keys().map(String::as_str).collect();
        self.wait_ready_at(&names);
        for node in self.seeds.iter().flatten() {
            wait_until(&format!("{node} has the users and totals"), || !self.has_condition(node, "loading"));
        }
    }

    /// Returns whether a node is reachable and reports the health condition `name`.
    pub fn has_condition(&self, node: &str, name: &str) -> bool {
        elements(&self.report(node, "/api/v1/cluster")["conditions"]).any(|condition| condition["name"] == name)
    }

    /// Waits until a node passes `/readyz`.
    #[track_caller]
    pub fn wait_for_readyz(&self, node: &str) {
        wait_until(&format!("{node} passes /readyz"), || self.at(node, |_| http::is_ok(self.admin(node), "/readyz")));
    }

    /// Returns the entry for `node` in the member list of `observer`, or null if there is none.
    pub fn member(&self, observer: &str, node: &str) -> Value {
        elements(&self.status(observer)["members"]).find(|member| member["id"] == node).cloned().unwrap_or_default()
    }

    /// Returns the number of members that a node sees up, which is zero if it is unreachable.
    pub fn members_up(&self, node: &str) -> usize {
        elements(&self.report(node, "/api/v1/cluster")["members"]).filter(|member| member["state"] == "up").count()
    }

    /// Returns a JSON response of the admin API, or null if the node is unreachable.
    pub fn report(&self, node: &str, path: &str) -> Value {
        self.get(node, path).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
    }

    /// Waits until each of `nodes` sees all running nodes up and holds its assigned partitions.
    pub fn wait_ready_at(&self, nodes: &[&str]) {
        for node in nodes {
            wait_for_ok(&format!("{node} is ready"), || readiness(self.try_status(node), self.nodes.len()));
        }
    }

    /// Returns whether a node sees all running nodes up and holds its assigned partitions.
    pub fn is_ready(&self, node: &str) -> bool {
        readiness(self.try_status(node), self.nodes.len()).is_ok()
    }

    /// Returns a node's `/api/v1/cluster` report.
    pub fn status(&self, node: &str) -> Value {
        self.try_status(node).unwrap_or_else(|| panic!("{node} is unreachable: {}", self.log(node)))
    }

    pub fn try_status(&self, node: &str) -> Option<Value> {
        serde_json::from_str(&self.get(node, "/api/v1/cluster")?).ok()
    }

    /// Returns the body of an admin API response, or `None` if the node is unreachable.
    pub fn get(&self, node: &str, path: &str) -> Option<String> {
        let mut reply = self.at(node, |_| http::try_get(self.admin(node), path)).ok()?;
        // A closed tracker asks for a token.
        if reply.status == 401 && self.data_dir(node).join("admin-token").exists() {
            let authorization = http::authorization(&self.data_dir(node));
            reply = self.at(node, |_| http::send(self.admin(node), &format!("GET {path}"), &authorization)).ok()?;
        }
        Some(reply.text())
    }

    pub fn metrics(&self, node: &str) -> Metrics {
        let text = self.get(node, "/metrics");
        Metrics::parse(&text.unwrap_or_else(|| panic!("{node} is unreachable: {}", self.log(node))))
    }

    /// Sums the samples of a node's metric that have all of `labels`.
    pub fn metric(&self, node: &str, name: &str, labels: &[&str]) -> f64 {
        self.metrics(node).sum(name, labels)
    }

    /// Returns the number of announces that a node served from `source`, such as `owner` or `stale`.
    pub fn replies_from(&self, node: &str, source: &str) -> f64 {
        self.metric(node, "tidings_announce_duration_seconds_count", &[&format!("source=\"{source}\"")])
    }

    /// Returns the number of records that `nodes` have received by anti-entropy rather than by replication.
    pub fn repaired_records(&self, nodes: &[&str]) -> u64 {
        let repaired = |node: &&str| self.metric(node, "tidings_cluster_pulled_records_total", &["purpose=\"repair\""]);
        nodes.iter().map(repaired).sum::<f64>() as u64
    }

    /// Waits until a node stores at least `count` peers.
    #[track_caller]
    pub fn wait_for_peers(&self, node: &str, count: u64) {
        wait_until(&format!("{node} stores {count} peers"), || self.metric(node, "tidings_peers", &[]) as u64 >= count);
    }

    /// Returns the address of a node's UDP and HTTP frontends.
    pub fn announce(&self, node: &str) -> SocketAddr {
        SocketAddr::new(self.network.ip(node).into(), 6969)
    }

    pub fn admin(&self, node: &str) -> SocketAddr {
        SocketAddr::new(self.network.ip(node).into(), 7070)
    }

    pub fn gossip(&self, node: &str) -> SocketAddr {
        SocketAddr::new(self.network.ip(node).into(), 7071)
    }

    pub fn rpc(&self, node: &str) -> SocketAddr {
        SocketAddr::new(self.network.ip(node).into(), 7072)
    }

    /// Counts the lines of a node's log that contain `text`.
    pub fn count_log_lines(&self, node: &str, text: &str) -> usize {
        self.log(node).lines().filter(|line| line.contains(text)).count()
    }

    /// Returns a node's log, including earlier runs.
    pub fn log(&self, node: &str) -> String {
        fs::read_to_string(self.dir.path().join(format!("{node}.log"))).unwrap_or_default()
    }

    pub fn pid(&self, node: &str) -> Pid {
        self.nodes[node].pid()
    }

    /// Returns a node's entry in `/proc`.
    pub fn process(&self, node: &str) -> procfs::process::Process {
        self.nodes[node].procfs()
    }

    /// Returns a node's peak resident memory in bytes.
    pub fn peak_memory(&self, node: &str) -> u64 {
        self.nodes[node].memory().1
    }

    /// Sends a signal to a node. SIGKILL also waits for the exit and removes the node from the running set.
    pub fn signal(&mut self, node: &str, signal: Signal) {
        self.nodes[node].signal(signal);
        if signal == Signal::KILL {
            self.wait_for_exit(node);
        }
    }

    /// Waits for a node to exit and removes it from the running set.
    pub fn wait_for_exit(&mut self, node: &str) -> ExitStatus {
        self.nodes.remove(node).unwrap().wait()
    }

    pub fn is_alive(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(Process::is_alive)
    }

    /// Pauses a node, and waits until the signal has taken effect.
    pub fn pause(&mut self, node: &str) {
        self.signal(node, Signal::STOP);
        wait_until(&format!("all threads of {node} are stopped"), || {
            let mut threads = self.process(node).tasks().unwrap().flatten();
            threads.all(|thread| thread.stat().is_ok_and(|stat| stat.state == 'T'))
        });
    }

    /// Stalls a node as a CPU quota does, until the result is dropped, which leaves the node running.
    pub fn stall(&self, node: &str, cycle: Cycle) -> Background {
        let pid = self.pid(node);
        Background::repeat(cycle.period.saturating_sub(cycle.stopped), move || {
            kill_process(pid, Signal::STOP).unwrap();
            sleep(cycle.stopped);
            kill_process(pid, Signal::CONT).unwrap();
        })
    }

    /// Resumes a paused node and waits until it responds.
    pub fn resume(&mut self, node: &str) {
        self.signal(node, Signal::CONT);
        wait_for(&format!("{node} resumes"), || self.try_status(node));
    }

    /// Runs `tidings cluster leave` and waits for the node to exit successfully.
    pub fn leave(&mut self, node: &str) {
        let region = node.split_once('-').unwrap().0;
        let mut command = self.network.command(region, &binary());
        command.args(["cluster", "leave", "--config"]).arg(self.config(node)).succeed();
        let status = self.wait_for_exit(node);
        assert!(status.success(), "{node} exited with {status}: {}", self.log(node));
    }
}

/// Returns the elements of a JSON array. Any other value has none.
pub fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Checks that an `/api/v1/cluster` report shows `running` members up and all assigned partitions held and replicated.
///
/// # Errors
/// Returns a summary of the node's state if it is not ready.
pub fn readiness(status: Option<Value>, running: usize) -> Result<(), String> {
    let status = status.ok_or("unreachable")?;
    let held = &status["held"];
    let assigned = &status["assigned"];
    let under_replicated = &status["under_replicated"];
    let members = status["members"].as_array().ok_or("no member list")?;
    let is_settled = members.iter().all(|member| ["up", "left", "down"].iter().any(|state| member["state"] == *state));
    let up = members.iter().filter(|member| member["state"] == "up").count();
    if is_settled && up == running && held == assigned && under_replicated == 0 && assigned.as_u64() > Some(0) {
        return Ok(());
    }
    let states: Vec<String> = members.iter().map(|it| format!("{}: {}", it["id"], it["state"])).collect();
    Err(format!("holds {held} of {assigned}, {under_replicated} under-replicated, {}", states.join(", ")))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.nodes.keys() {
                println!("{name}: {}", self.get(name, "/api/v1/cluster").unwrap_or_else(|| "unreachable".into()));
            }
        } else {
            self.assert_routine();
        }
    }
}
