//! A node that uses only as many threads as it needs must have the others in time. `BEFORE_OUTCOMES_BINARY` is a build
//! that always uses all of them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use tidings_testkit::binary::{binary, command, env_number};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::median;
use tidings_testkit::figures::Figures;
use tidings_testkit::load_report::Report;
use tidings_testkit::network::Network;

/// Longer than a node takes to return to one active thread.
const IDLE: Duration = Duration::from_millis(1500);

/// The CPU controller of cgroup v1, which can limit single threads.
const CPU_CGROUPS: &str = "/sys/fs/cgroup/cpu";

/// Limits each serving thread of a node to a fifth of a core, so that a small host has time for several and their load.
struct Quotas(Vec<PathBuf>);

impl Quotas {
    fn new(node: &Cluster) -> Self {
        let mut quotas = Self(Vec::new());
        for task in fs::read_dir(format!("/proc/{}/task", node.pid("eu-1"))).unwrap() {
            let task = task.unwrap();
            if !fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.starts_with("serve-")) {
                continue;
            }
            let thread = task.file_name().into_string().unwrap();
            let cgroup = Path::new(CPU_CGROUPS).join(format!("tidings-{thread}"));
            fs::create_dir(&cgroup).expect("this needs root and cgroup v1");
            quotas.0.push(cgroup.clone());
            for (file, value) in [("cpu.cfs_period_us", "20000"), ("cpu.cfs_quota_us", "4000"), ("tasks", &thread)] {
                fs::write(cgroup.join(file), value).unwrap();
            }
        }
        quotas
    }
}

impl Drop for Quotas {
    fn drop(&mut self) {
        for cgroup in &self.0 {
            // Only an empty cgroup can be removed.
            for thread in fs::read_to_string(cgroup.join("tasks")).unwrap_or_default().lines() {
                let _ = fs::write(Path::new(CPU_CGROUPS).join("tasks"), thread);
            }
            let _ = fs::remove_dir(cgroup);
        }
    }
}

/// Starts a node with `threads` on the given list of cores.
fn start(binary: &Path, threads: usize, cores: &str) -> Cluster {
    let settings = ["cluster.seeds=[]", "limits.max_peers_per_host=1000000000", &format!("announce.threads={threads}")];
    let mut cluster = Cluster::new(Network::loopback(), &settings);
    cluster.binary = binary.into();
    cluster.start_node("eu-1");
    cluster.wait_ready();
    let pin = ["-a", "-p", "-c", cores, &cluster.pid("eu-1").to_string()];
    assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
    cluster
}

/// Lets the node fall idle, and then loads it for two seconds from the last core.
fn step(node: &Cluster, options: &str) -> Report {
    sleep(IDLE);
    let mut load = command(Some(1));
    load.args(["load", "--json", "--duration=2s", &format!("--target=udp://{}", node.announce("eu-1"))]);
    let output = load.args(options.split(' ')).output().unwrap();
    Report::read(&output.stdout, &output.stderr)
}

#[test]
#[ignore = "acceptance"]
fn step_to_saturation_loses_no_more_than_with_all_threads() {
    let before: PathBuf = std::env::var_os("BEFORE_OUTCOMES_BINARY").expect("tests/acceptance sets it").into();
    let mut figures = Figures::default();
    for threads in [2, 8] {
        let nodes = [&before, &binary()].map(|binary| start(binary, threads, "0"));
        let percent_lost = |node: &Cluster| {
            let report = step(node, "--mode=open --rate=200000 --timeout=500ms");
            let count = |key: &str| report.json()["load"][key].as_f64().unwrap();
            100.0 * count("lost") / count("sent")
        };
        let rounds: Vec<_> = (0..env_number("COST_ROUNDS", 5)).map(|_| nodes.each_ref().map(percent_lost)).collect();
        let [before, now] = [0, 1].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
        let name = format!("requests lost with {threads} threads on one core");
        figures.timing(&name, format!("{now:.2} %"), format!("≤ {before:.2} %"), now <= before);
    }
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn two_threads_serve_more_than_one() {
    let nodes = [1, 2].map(|threads| start(&binary(), threads, "0"));
    let quotas = nodes.each_ref().map(Quotas::new);
    assert_eq!(quotas.each_ref().map(|it| it.0.len()), [1, 2]);
    let round = |_| {
        let [one, two] = nodes.each_ref().map(|node| step(node, "--window=32").responses());
        two as f64 / one as f64
    };
    let ratio = median((0..env_number("COST_ROUNDS", 5)).map(round).collect());
    let mut figures = Figures::default();
    figures.timing("responses of two threads", format!("{ratio:.2} × one"), "≥ 1.3 ×", ratio >= 1.3);
    figures.assert_passed();
}
