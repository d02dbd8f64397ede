//! Runs `tidings load` in one container per region.

use std::process::{Child, Stdio};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_testkit::figures::{Figures, choose, is_full_scale};
use tidings_testkit::load_report::{COOLDOWN, Report, check_safety};
use tidings_testkit::wait::wait_until;

use super::cluster::{Cluster, NODES, REGIONS};
use super::engine::{command, docker, try_docker};

/// Two request timeouts of 250 ms, plus processing time.
const MAX_LATENCY: Duration = Duration::from_millis(600);

/// A running load for each region.
pub struct Loads(Vec<(String, Child)>);

pub struct LoadSpec<'a> {
    pub seconds: u64,
    /// Target nodes. Clients use only the targets in their own region.
    pub at: &'a [&'a str],
    /// Nodes at which the acknowledged peers are verified.
    pub verify_at: &'a [&'a str],
    /// Seconds between the load and its verification. The quick form proceeds as soon as the counts match.
    pub verify_after: u64,
    /// Whether clients retry at the other node of their region after a timeout.
    pub failover: bool,
}

impl Loads {
    /// Starts the loads and waits until their containers are running.
    pub fn start(cluster: &Cluster, spec: &LoadSpec<'_>) -> Self {
        let names = REGIONS.map(|region| create(cluster, region, spec));
        let loads = Self(names.into_iter().map(|name| (name.clone(), attach(&name))).collect());
        for (name, _) in &loads.0 {
            wait_until(&format!("{name} runs"), || {
                docker(&["inspect", "--format", "{{.State.Running}}", name]) == "true"
            });
        }
        loads
    }

    /// Asserts that the loads have outlasted their scenario, and interrupts them. At full scale, they run to
    /// completion instead.
    pub fn end(&mut self) {
        assert!(self.0.iter_mut().all(|(_, child)| child.try_wait().unwrap().is_none()), "a load ended too early");
        if !is_full_scale() {
            std::thread::sleep(COOLDOWN);
            // Sent once, because a second signal aborts without a report. A load that has no handler yet ignores the
            // signal, being PID 1, and runs to completion.
            for (name, _) in self.0.iter() {
                docker(&["kill", "--signal", "INT", name]);
            }
        }
    }

    /// Waits for the reports. Every phase of a load has its own timeout.
    pub fn finish(mut self) -> Vec<Report> {
        let finish = |(name, child): (String, Child)| {
            let output = child.wait_with_output().unwrap();
            docker(&["rm", "--force", &name]);
            Report::read(&output.stdout, &output.stderr)
        };
        std::mem::take(&mut self.0).into_iter().map(finish).collect()
    }
}

/// Removes the containers of unfinished loads.
impl Drop for Loads {
    fn drop(&mut self) {
        for (name, _) in &self.0 {
            let _ = try_docker(&["rm", "--force", name]);
        }
    }
}

/// Creates a load container and returns its name.
fn create(cluster: &Cluster, region: &str, spec: &LoadSpec<'_>) -> String {
    // A new seed selects swarms that contain no peers of earlier loads.
    static SEED: AtomicU64 = AtomicU64::new(1);
    let seed = SEED.fetch_add(1, Relaxed);
    let name = format!("{}-load-{seed}", cluster.name);
    let rate = rate() / REGIONS.len();
    let seconds = spec.seconds;
    let after = spec.verify_after;
    // Swarms fit into one reply. Peers outnumber announces, because a second announce would hide the loss of the first.
    // A container has one address, and so room for 64,512 peers.
    let (peers, swarms) = choose((20_000, 670), (64_000, 2000));
    let wait = choose("--verify-after 2s --verify-within", "--verify-after");
    let mut args = format!(
        "load --json --min-known 0 --mode open --rate {rate} --duration {seconds}s --peers {peers} --swarms {swarms} \
         --sources 16 --distribution uniform --stops 0.3 --scrapes 0 --seed {seed} {wait} {after}s"
    );
    // The load resolves each name once. A node that restarts alone gets its address back.
    for node in spec.at.iter().filter(|node| node.starts_with(region)) {
        args += &format!(" --target udp://{node}:6969");
    }
    for node in spec.verify_at.iter() {
        args += &format!(" --verify-at udp://{node}:6969");
    }
    if spec.failover {
        args += " --failover";
    }
    let label = cluster.label();
    let home = cluster.network();
    let create = ["create", "--name", &name, "--label", &label, "--network", &home, "--no-healthcheck", "--read-only"];
    let args: Vec<&str> = ["--cap-drop", "ALL", cluster.image.as_str()].into_iter().chain(args.split(' ')).collect();
    docker(&[&create[..], &args[..]].concat());
    name
}

/// Starts a container with its output attached to the child.
fn attach(name: &str) -> Child {
    let mut attached = command(900, "docker");
    attached.args(["start", "--attach", name]).stdout(Stdio::piped()).stderr(Stdio::piped());
    attached.spawn().unwrap()
}

/// Checks safety and, given the time of an `event` in Unix milliseconds, the latency after it.
pub fn check(figures: &mut Figures, what: &str, reports: &[Report], max_lost: u64, event: Option<u64>) {
    println!("{what}:");
    // Up to a third of the announces that a crash loses are stops.
    check_safety(figures, reports, max_lost, max_lost / 3);
    let Some(event) = event else { return };
    let max_latency = |report: &Report| {
        let second = report.offset_secs(event).floor();
        let [_, before] = report.latency(1.0, second);
        let [_, after] = report.latency(second, f64::INFINITY);
        (before, after)
    };
    let max_latency: Vec<_> = reports.iter().map(max_latency).collect();
    println!("{what}: max latency before and after, per region: {max_latency:?}");
    let longest = max_latency.iter().map(|(_, after)| *after).max().unwrap();
    figures.within(&format!("{what}: max latency"), longest, MAX_LATENCY);
}

pub fn all_but(node: &str) -> Vec<&'static str> {
    NODES.into_iter().filter(|other| *other != node).collect()
}

/// Announces per second in all regions together.
pub fn rate() -> usize {
    choose(900, 10_000)
}
