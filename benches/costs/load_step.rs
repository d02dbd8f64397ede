//! A step from idle to saturation, during which a node must activate its other threads.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::geteuid;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::median;
use tidings_testkit::load_report::Report;
use tidings_testkit::pinned::SERVER_CORE;

use crate::processes::{pin, spawn_load};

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
            fs::create_dir(&cgroup).unwrap();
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

/// Starts a node whose `threads` share one core.
fn start(threads: usize) -> Cluster {
    let settings = ["cluster.seeds=[]", "limits.max_peers_per_host=1000000000", &format!("announce.threads={threads}")];
    let cluster = Cluster::start(&["eu-1"], &settings);
    pin(cluster.pid("eu-1"), SERVER_CORE);
    cluster
}

/// Lets the node fall idle, and then loads it for two seconds. The load may lose requests.
fn step(node: &Cluster, options: &str) -> Report {
    sleep(IDLE);
    let output = spawn_load(node.announce("eu-1"), &format!("--duration=2s {options}")).wait_with_output().unwrap();
    let report = Report::read(&output.stdout, &output.stderr);
    assert!(report.responses() > 0, "the load received no replies");
    report
}

pub fn run(rounds: usize) -> Result<()> {
    measure_losses(rounds);
    ensure!(
        geteuid().is_root() && Path::new(CPU_CGROUPS).join("cpu.cfs_quota_us").exists(),
        "comparing two threads with one needs root, and the CPU controller of cgroup v1 at {CPU_CGROUPS}"
    );
    measure_second_thread(rounds);
    Ok(())
}

fn measure_losses(rounds: usize) {
    let threads = [1, 2, 8];
    let nodes = threads.map(start);
    let percent_lost = |node: &Cluster| {
        let report = step(node, "--mode=open --rate=200000 --timeout=500ms");
        let count = |key: &str| report.json()["load"][key].as_f64().unwrap();
        100.0 * count("lost") / count("sent")
    };
    let samples: Vec<[f64; 3]> = (0..rounds).map(|_| nodes.each_ref().map(percent_lost)).collect();
    for (at, threads) in threads.into_iter().enumerate() {
        let lost: f64 = median(samples.iter().map(|sample| sample[at]).collect());
        println!("requests lost with announce.threads={threads} on one core: {lost:.2} %");
    }
}

fn measure_second_thread(rounds: usize) {
    let nodes = [1, 2].map(start);
    let quotas = nodes.each_ref().map(Quotas::new);
    assert_eq!(quotas.each_ref().map(|it| it.0.len()), [1, 2]);
    let round = |_| {
        let [one, two] = nodes.each_ref().map(|node| step(node, "--window=32").responses());
        two as f64 / one as f64
    };
    let ratio: f64 = median((0..rounds).map(round).collect());
    println!("responses of two threads, each limited to a fifth of a core: {ratio:.2} × one");
}
