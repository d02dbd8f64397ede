//! The six nodes of `docker-compose.yml`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tidings_testkit::cluster::readiness;
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::wait::{wait_for_ok, wait_until};

use super::engine::{self, Compose, LABEL, docker};

pub const NODES: [&str; 6] = ["eu-1", "eu-2", "us-1", "us-2", "ap-1", "ap-2"];
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];
pub const FLOATING_ADDRESS: &str = "deploy/docker/floating-address.yml";

/// A running Compose project. Dropping it removes its containers, networks and volumes.
pub struct Cluster {
    /// Compose project name.
    pub name: String,
    pub image: String,
    /// Time from `docker-compose up -d` until all nodes were healthy.
    pub healthy_after: Duration,
    pub compose: Compose,
    /// The files that are applied on top of `docker-compose.yml`.
    overlays: Vec<String>,
    /// Directory of the Compose override file.
    settings: TempDir,
    /// Offset that separates subnets and ports from other test processes.
    number: u16,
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
            overlays: Vec::new(),
            settings: TempDir::new().unwrap(),
            number: (std::process::id() % 100) as u16,
            _exclusive: exclusive,
        }
    }

    /// Starts the cluster with additional environment variables on every node, and without the simulated clients.
    pub fn start_with(compose: Compose, environment: &[(&str, &str)]) -> Self {
        Self::new(compose, engine::image()).up(environment)
    }

    /// Starts the cluster with a floating address in each region.
    pub fn start_floating() -> Self {
        let mut cluster = Self::new(Compose::v2().expect("Compose v2 is not installed"), engine::image());
        cluster.overlays.push(FLOATING_ADDRESS.into());
        cluster.up(&[])
    }

    fn up(mut self, environment: &[(&str, &str)]) -> Self {
        // All peers of a load share one address, and the default limit at this memory size is 84,000 per host.
        let variables = "TIDINGS_LIMITS__MAX_PEERS_PER_HOST: 1000000";
        let extra: String = environment.iter().map(|(name, value)| format!(", {name}: {value}")).collect();
        let nodes = NODES.map(|node| format!("  {node}: {{mem_limit: 512m, environment: {{{variables}{extra}}}}}\n"));
        let text = format!("services:\n  clients: {{profiles: [unused]}}\n{}", nodes.concat());
        self.overlays.push(self.write("override.yml", &text));
        let start = Instant::now();
        self.compose(&["up", "-d"]);
        wait_until("all nodes are healthy", || NODES.iter().all(|node| self.is_healthy(node)));
        self.healthy_after = start.elapsed();
        self.wait_ready();
        self
    }

    /// Writes a temporary file, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        let path = self.settings.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Runs Docker Compose for this cluster.
    pub fn compose(&self, arguments: &[&str]) -> String {
        let mut command = self.compose.command(env!("CARGO_MANIFEST_DIR").as_ref());
        command.args(["--file", "docker-compose.yml"]);
        for overlay in &self.overlays {
            command.args(["--file", overlay]);
        }
        engine::output(command.args(arguments).envs(self.variables()))
    }

    /// Returns the variables that separate this project from others.
    pub fn variables(&self) -> Vec<(String, String)> {
        let mut variables = vec![
            ("COMPOSE_PROJECT_NAME".into(), self.name.clone()),
            ("CLUSTER_IMAGE".into(), self.image.clone()),
            ("CLUSTER_NET".into(), self.net()),
        ];
        for region in REGIONS {
            let prefix = region.to_uppercase();
            variables.push((format!("{prefix}_TRACKER_PORT"), self.published(region).port().to_string()));
            variables.push((format!("{prefix}_CONSOLE_PORT"), self.console(region).port().to_string()));
        }
        variables
    }

    fn net(&self) -> String {
        format!("10.{}", 100 + self.number)
    }

    /// Returns the host address at which the frontends of a region's first node are published.
    pub fn published(&self, region: &str) -> SocketAddr {
        let index = REGIONS.iter().position(|name| *name == region).unwrap() as u16;
        (Ipv4Addr::LOCALHOST, 16_700 + 100 * index + self.number).into()
    }

    /// Returns the host address at which the console of a region's first node is published.
    pub fn console(&self, region: &str) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.published(region).port() + 300).into()
    }

    /// Returns the ID of a service's container.
    pub fn container(&self, service: &str) -> String {
        let project = format!("label=com.docker.compose.project={}", self.name);
        let service = format!("label=com.docker.compose.service={service}");
        docker(&["ps", "--all", "--quiet", "--filter", &project, "--filter", &service])
    }

    /// Returns a field of a service's container, given as a Go template.
    pub fn inspect(&self, service: &str, format: &str) -> String {
        docker(&["inspect", "--format", format, &self.container(service)])
    }

    /// Returns the address of a running node, which can change when it starts.
    pub fn ip(&self, node: &str) -> Option<Ipv4Addr> {
        let is_floating = self.overlays.iter().any(|overlay| overlay == FLOATING_ADDRESS);
        let service = if is_floating { format!("{node}-keepalived") } else { node.to_owned() };
        self.inspect(&service, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}").parse().ok()
    }

    /// Returns the address of a running node's frontends.
    pub fn announce(&self, node: &str) -> SocketAddr {
        (self.ip(node).unwrap(), 6969).into()
    }

    /// Returns a region's floating announce address.
    pub fn floating(&self, region: &str) -> SocketAddr {
        let number = 1 + REGIONS.iter().position(|name| *name == region).unwrap();
        format!("{}.0.{number}0:6969", self.net()).parse().unwrap()
    }

    /// Waits until exactly one node holds the floating address of a region, and returns it.
    pub fn holder(&self, region: &str) -> &'static str {
        let pattern = format!("/ {}$/p", self.floating(region).ip());
        let holds = |node: &&str| {
            let keepalived = self.container(&format!("{node}-keepalived"));
            !docker(&["exec", &keepalived, "sed", "-n", &pattern, "/proc/net/fib_trie"]).is_empty()
        };
        wait_for_ok(&format!("one node holds the address of {region}"), || {
            let holders: Vec<_> = NODES.into_iter().filter(|node| node.starts_with(region)).filter(holds).collect();
            if let [holder] = holders[..] { Ok(holder) } else { Err(format!("{holders:?}")) }
        })
    }

    /// Returns the name of the cluster's Docker network.
    pub fn network(&self) -> String {
        format!("{}_default", self.name)
    }

    /// Returns the label that marks additional resources for cleanup.
    pub fn label(&self) -> String {
        format!("{LABEL}={}", self.name)
    }

    fn is_healthy(&self, node: &str) -> bool {
        self.inspect(node, "{{.State.Health.Status}}") == "healthy"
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

    /// Returns the body of an admin API response.
    pub fn get(&self, node: &str, path: &str) -> Option<String> {
        let addr = SocketAddr::new(self.ip(node)?.into(), admin_port(node));
        Some(http::send(addr, &format!("GET {path}"), "").ok()?.text())
    }

    /// Returns the numbers of swarms, leechers and seeders on a node, or `None` if it is unreachable.
    pub fn totals(&self, node: &str) -> Option<[f64; 3]> {
        Some(Metrics::parse(&self.get(node, "/metrics")?).swarm_totals())
    }

    /// Waits until a node stores at least `count` peers.
    pub fn wait_for_peers(&self, node: &str, count: u32) {
        let has_enough = |[_, leechers, seeders]: [f64; 3]| leechers + seeders >= f64::from(count);
        wait_until(&format!("{node} stores {count} peers"), || self.totals(node).is_some_and(has_enough));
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

/// Returns the port of a node's admin API, which is also the default port of its region's console on the host.
pub fn admin_port(node: &str) -> u16 {
    7070 + 100 * REGIONS.iter().position(|region| node.starts_with(region)).unwrap() as u16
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
