//! The six nodes of `docker-compose.yml`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tidings_config::Settings;
use tidings_testkit::cluster::readiness;
use tidings_testkit::figures::is_full_scale;
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::wait::{wait_for_ok, wait_until};

use super::engine::{self, Compose, LABEL, docker};

pub const NODES: [&str; 6] = ["eu-1", "eu-2", "us-1", "us-2", "ap-1", "ap-2"];
/// Region names in network order.
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// A running Compose project. Dropping it removes its containers, networks and volumes.
pub struct Cluster {
    /// Compose project name, which also prefixes container and network names.
    pub name: String,
    pub image: String,
    /// Time from `docker-compose up -d` until all nodes were healthy.
    pub healthy_after: Duration,
    pub compose: Compose,
    /// Directory of the Compose override file.
    settings: TempDir,
    /// Offset that separates subnets and ports from other test processes.
    number: u32,
    _exclusive: MutexGuard<'static, ()>,
}

impl Cluster {
    /// Starts the cluster with the default Compose and waits until all nodes are ready.
    pub fn start() -> Self {
        Self::start_with(Compose::any().expect("Docker Compose is not installed"), &[])
    }

    /// Prepares a project without starting it.
    pub fn new(compose: Compose, image: String) -> Self {
        // The project name, networks and ports derive from the process id.
        static RUNNING: Mutex<()> = Mutex::new(());
        let exclusive = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        engine::remove_stale();
        Self {
            name: engine::project(),
            image,
            healthy_after: Duration::ZERO,
            compose,
            settings: TempDir::new().unwrap(),
            number: std::process::id() % 100,
            _exclusive: exclusive,
        }
    }

    /// Starts the cluster with additional environment variables on every node, and without the simulated clients.
    pub fn start_with(compose: Compose, environment: &[(&str, &str)]) -> Self {
        let mut cluster = Self::new(compose, engine::image());
        // All peers of a load share one address, and the default limit at this memory size is 84,000 per host.
        let variables = "TIDINGS_CLUSTER__ACK: replica, TIDINGS_LIMITS__MAX_PEERS_PER_HOST: 1000000, \
                         TIDINGS_TELEMETRY__SAMPLE_RATIO: '0.0001'";
        let mut extra: String = environment.iter().map(|(name, value)| format!(", {name}: {value}")).collect();
        // The time bounds hold for the default, which the Compose file raises.
        if is_full_scale() {
            extra += &format!(", TIDINGS_CLUSTER__HEDGE_DELAY: {:?}", Settings::default().cluster.hedge_delay);
        }
        let nodes = NODES.map(|node| format!("  {node}: {{environment: {{{variables}{extra}}}}}\n"));
        let text = format!("services:\n  clients: {{profiles: [unused]}}\n{}", nodes.concat());
        fs::write(cluster.settings.path().join("override.yml"), text).unwrap();
        // These profiles' images may be unavailable, but every Compose version must accept their definitions.
        cluster.compose(&["--profile", "observability", "--profile", "events", "config", "--quiet"]);
        let start = Instant::now();
        cluster.compose(&["up", "-d"]);
        wait_until("all nodes are healthy", || cluster.health().iter().all(|health| health == "healthy"));
        cluster.healthy_after = start.elapsed();
        cluster.wait_ready();
        cluster
    }

    /// Runs Docker Compose for this cluster.
    pub fn compose(&self, arguments: &[&str]) -> String {
        let mut command = self.compose.command(env!("CARGO_MANIFEST_DIR").as_ref());
        command.args(["--file", "docker-compose.yml", "--file"]);
        command.arg(self.settings.path().join("override.yml")).args(arguments);
        engine::output(command.envs(self.variables()))
    }

    /// Returns the variables that separate this project from others.
    pub fn variables(&self) -> [(&'static str, String); 6] {
        [
            ("COMPOSE_PROJECT_NAME", self.name.clone()),
            ("CLUSTER_IMAGE", self.image.clone()),
            ("CLUSTER_NAME", self.name.clone()),
            ("CLUSTER_NET", self.net()),
            ("CLUSTER_PORTS", (100 + self.number).to_string()),
            ("CLUSTER_ADMIN_PORTS", (200 + self.number).to_string()),
        ]
    }

    fn net(&self) -> String {
        format!("10.{}", 100 + self.number)
    }

    /// Returns an address in network 0 (the backbone) or 1 to 3 (the regions).
    pub fn ip(&self, network: u8, host: u8) -> Ipv4Addr {
        format!("{}.{network}.{host}", self.net()).parse().unwrap()
    }

    /// Returns a node's backbone address.
    pub fn backbone(&self, node: &str) -> Ipv4Addr {
        self.ip(0, host(node))
    }

    /// Returns the host address at which a node's frontends are published.
    pub fn published(&self, node: &str) -> SocketAddr {
        format!("127.0.0.1:{}{}", 100 + self.number, host(node)).parse().unwrap()
    }

    /// Returns the host address at which a node's console is published.
    pub fn console(&self, node: &str) -> SocketAddr {
        format!("127.0.0.1:{}{}", 200 + self.number, host(node)).parse().unwrap()
    }

    /// Returns a node's container name.
    pub fn container(&self, node: &str) -> String {
        format!("{}-{node}", self.name)
    }

    /// Returns the name of the container that runs a node's keepalived and owns its network namespace.
    pub fn keepalived(&self, node: &str) -> String {
        format!("{}-keepalived", self.container(node))
    }

    /// Returns a region's floating announce address.
    pub fn floating(&self, region: &str) -> SocketAddr {
        let network = host(&format!("{region}-0")) / 10;
        SocketAddr::new(self.ip(network, network * 10).into(), 6969)
    }

    /// Waits until exactly one node holds the floating address of a region, and returns it.
    pub fn holder(&self, region: &str) -> &'static str {
        let pattern = format!("/ {}$/p", self.floating(region).ip());
        let holds = |node: &&str| {
            !docker(&["exec", &self.keepalived(node), "sed", "-n", &pattern, "/proc/net/fib_trie"]).is_empty()
        };
        wait_for_ok(&format!("one node holds the address of {region}"), || {
            let holders: Vec<_> = NODES.into_iter().filter(|node| node.starts_with(region)).filter(holds).collect();
            if let [holder] = holders[..] { Ok(holder) } else { Err(format!("{holders:?}")) }
        })
    }

    /// Returns the Docker network name for a region or `backbone`.
    pub fn network(&self, network: &str) -> String {
        format!("{}-{network}", self.name)
    }

    /// Returns the label that marks additional resources for cleanup.
    pub fn label(&self) -> String {
        format!("{LABEL}={}", self.name)
    }

    /// Returns Docker's health status of each node.
    fn health(&self) -> Vec<String> {
        let names = NODES.map(|node| self.container(node));
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let format = ["inspect", "--format", "{{.State.Health.Status}}"];
        docker(&[&format[..], &names[..]].concat()).lines().map(str::to_owned).collect()
    }

    /// Waits until every node sees all others up and holds its assigned partitions.
    pub fn wait_ready(&self) {
        for node in NODES {
            wait_for_ok(&format!("{node} is ready"), || readiness(self.status(node), NODES.len()));
        }
    }

    /// Returns a node's `/api/v1/cluster` report, or `None` if it is unreachable.
    pub fn status(&self, node: &str) -> Option<Value> {
        serde_json::from_str(&self.get(node, "/api/v1/cluster")?).ok()
    }

    /// Returns the body of an admin API response, fetched over the backbone.
    fn get(&self, node: &str, path: &str) -> Option<String> {
        let addr = SocketAddr::new(self.backbone(node).into(), 7070);
        Some(http::send(addr, &format!("GET {path}"), "").ok()?.text())
    }

    /// Returns the numbers of swarms, leechers and seeders on a node, or `None` if it is unreachable.
    pub fn totals(&self, node: &str) -> Option<[f64; 3]> {
        let metrics = Metrics::parse(&self.get(node, "/metrics")?);
        let peers = |role| metrics.sum("tidings_peers", &[role]);
        Some([metrics.sum("tidings_swarms", &[]), peers("leecher"), peers("seeder")])
    }

    /// Waits until a node stores at least `count` peers.
    pub fn wait_for_peers(&self, node: &str, count: u32) {
        let has_enough = |[_, leechers, seeders]: [f64; 3]| leechers + seeders >= f64::from(count);
        wait_until(&format!("{node} stores {count} peers"), || self.totals(node).is_some_and(has_enough));
    }

    /// Returns the number of replies that a node has sent without a replica's acknowledgement.
    pub fn unreplicated(&self, node: &str) -> u64 {
        let metrics = self.get(node, "/metrics").expect("node is unreachable");
        Metrics::parse(&metrics).sum("tidings_unreplicated_replies_total", &[]) as u64
    }

    /// Prints the last log lines of each node.
    pub fn print_logs(&self) {
        for node in NODES {
            let mut logs = engine::command(20, "docker");
            let output = logs.args(["logs", "--tail", "15", &self.container(node)]).output();
            let text = output.map(|output| String::from_utf8_lossy(&output.stderr).into_owned());
            println!("--- {node}\n{}", text.unwrap_or_default());
        }
    }

    /// Runs `docker-compose down -v`.
    pub fn down(&self) {
        self.compose(&["down", "-v", "--remove-orphans", "--timeout", "60"]);
    }
}

/// Returns the last octet of a node's addresses.
fn host(node: &str) -> u8 {
    let (region, number) = node.split_once('-').unwrap();
    let region = 1 + REGIONS.iter().position(|name| *name == region).unwrap();
    format!("{region}{number}").parse().unwrap()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        // Not through Compose, which fails on a partially removed project.
        engine::remove(&self.name);
    }
}
