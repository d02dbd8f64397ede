//! CPU time of the sinks and of the reconciler. `BASELINE_BINARY` is a build without the event stream.

use std::process::Stdio;

use tidings_testkit::binary::command;
use tidings_testkit::comparison::{finish_load, median, pin_to_core};
use tidings_testkit::figures::{Figures, choose, cores};

use super::broker::Broker;
use super::*;

const POPULATION: &str = "--swarms 100000 --peers 500000";

/// Starts a node on its own core, with snapshots as in production.
fn node(program: PathBuf, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Network::loopback(), &[&["announce.threads=1"], settings].concat());
    cluster.binary = program;
    launch(&mut cluster, "eu-1", &[]);
    cluster.wait_ready();
    if let Some(core) = cores()[0] {
        let pin = ["-a", "-p", "-c", &core.to_string(), &cluster.pid("eu-1").to_string()];
        assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
    }
    cluster
}

/// Returns the CPU time of all threads.
fn cpu_seconds(cluster: &Cluster) -> f64 {
    cluster.metric("eu-1", "process_cpu_seconds_total", &[])
}

/// Saturates a node. Returns its replies and CPU seconds, including the export of their events.
fn measure(cluster: &Cluster, has_events: bool) -> [f64; 2] {
    let (before, mut load) = (cpu_seconds(cluster), command(cores()[1]));
    load.args(["load", "--json", "--duration", "2s", "--target", &format!("udp://{}", cluster.announce("eu-1"))]);
    let load = load.args(POPULATION.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let replies = finish_load(load)["load"]["responses"].as_f64().unwrap();
    if has_events {
        wait_for_export(cluster, &["eu-1"], 1);
    }
    [replies, cpu_seconds(cluster) - before]
}

/// Returns the events per CPU second of the reconciler and the node together.
fn reconcile_rate(source: &str, events: u64) -> f64 {
    let children = || {
        let stat = procfs::process::Process::myself().unwrap().stat().unwrap();
        (stat.cutime + stat.cstime) as f64 / procfs::ticks_per_second() as f64
    };
    let target = node(binary(), &[]);
    let before = children() + cpu_seconds(&target);
    let result = summary(&reconcile(&target, "eu-1", &format!("{source} --rate 0")).output().unwrap());
    let applied = result["changed"].as_f64().unwrap() + result["unchanged"].as_f64().unwrap();
    assert!(applied == events as f64, "{events} were written: {result}");
    applied / (children() + cpu_seconds(&target) - before)
}

#[test]
#[ignore = "acceptance"]
fn export_is_cheap() {
    pin_to_core(cores()[1]);
    let baseline = PathBuf::from(std::env::var_os("BASELINE_BINARY").expect("BASELINE_BINARY is not set"));
    let (mut figures, mut ratios) = (Figures::default(), [const { Vec::new() }; 3]);
    for _ in 0..choose(1, 5) {
        // Memory layout affects speed, so each round has new processes. Tansu could not keep up with this load.
        let broker = Broker::mock();
        let nodes = [
            node(baseline.clone(), &[]),
            node(binary(), &[]),
            node(binary(), &[ENABLED, RECOVERY]),
            node(binary(), &[ENABLED, RECOVERY, &broker.setting()]),
        ];
        let mut totals = [[0.0; 2]; 4];
        // The first turn is a warm-up.
        for (turn, at) in (0..5).flat_map(|turn| (0..4).map(move |at| (turn, (at + turn) % 4))) {
            let [replies, cpu] = measure(&nodes[at], at >= 2);
            if turn > 0 {
                totals[at] = [totals[at][0] + replies, totals[at][1] + cpu];
            }
        }
        let [written, delivered] = ["written_total", "delivered_total"].map(|it| count(&nodes[3], &["eu-1"], it));
        assert!(written == delivered && written as f64 > totals[3][0], "every announce is sent");
        assert_eq!([2, 3].map(|at| count(&nodes[at], &["eu-1"], "dropped_total")), [0, 0]);
        let [before, off, files, kafka] = totals.map(|[replies, cpu]| replies / cpu);
        println!("replies per CPU second: {before:.0} before, {off:.0} off, {files:.0} files, {kafka:.0} Kafka");
        [off, files, kafka].into_iter().zip(&mut ratios).for_each(|(rate, all)| all.push(rate / before));
    }
    let [off, files, kafka] = ratios.map(median);
    figures.timing("replies per CPU second with events off, of before", format!("{off:.3}"), "≥ 0.98", off >= 0.98);
    figures.note("with files", format!("{files:.3}"));
    figures.timing("with Kafka", format!("{kafka:.3}"), "≥ 0.65", kafka >= 0.65);
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn replay_is_twice_as_fast_as_serving() {
    pin_to_core(cores()[1]);
    let (broker, mut figures, mut ratios) = (Broker::start(), Figures::default(), [const { Vec::new() }; 2]);
    let [server, files, kafka] =
        [&[][..], &[ENABLED, RECOVERY], &[ENABLED, RECOVERY, &broker.setting()]].map(|it| node(binary(), it));
    for _ in 0..4 {
        measure(&server, false);
        measure(&files, true);
        measure(&kafka, true);
    }
    let sources = [events_dir(&files, "eu-1").display().to_string(), format!("--brokers {}", broker.address)];
    let events = [&files, &kafka].map(|it| count(it, &["eu-1"], "written_total"));
    for _ in 0..choose(1, 5) {
        for at in 0..2 {
            let (before, replayed, after) =
                (measure(&server, false), reconcile_rate(&sources[at], events[at]), measure(&server, false));
            let served = (before[0] + after[0]) / (before[1] + after[1]);
            println!("per CPU second: {served:.0} replies, {replayed:.0} events from {}", sources[at]);
            ratios[at].push(replayed / served);
        }
    }
    for (name, ratio) in ["files", "Kafka"].into_iter().zip(ratios.map(median)) {
        figures.timing(
            &format!("events from {name} per CPU second, of replies"),
            format!("{ratio:.2}"),
            "≥ 2",
            ratio >= 2.0,
        );
    }
    figures.assert_passed();
}
