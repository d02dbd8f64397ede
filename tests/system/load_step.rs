//! A node that uses only as many threads as it needs must have the others in time. `BEFORE_OUTCOMES_BINARY` is a build
//! that always uses all of them.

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
