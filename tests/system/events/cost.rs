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
fn reconcile_rate(source: &str) -> f64 {
    let children = || {
        let stat = procfs::process::Process::myself().unwrap().stat().unwrap();
        (stat.cutime + stat.cstime) as f64 / procfs::ticks_per_second() as f64
    };
    let target = node(binary(), &[]);
    let before = children() + cpu_seconds(&target);
    let result = summary(&reconcile(&target, "eu-1", &format!("{source} --rate 0 --allow-gaps")).output().unwrap());
    let applied = result["changed"].as_f64().unwrap() + result["unchanged"].as_f64().unwrap();
    assert!(applied > 0.0 && Some(applied) == result["events"].as_f64(), "{result}");
    applied / (children() + cpu_seconds(&target) - before)
}

#[test]
#[ignore = "acceptance"]
fn export_and_replay_are_cheap() {
    pin_to_core(cores()[1]);
    let baseline = PathBuf::from(std::env::var_os("BASELINE_BINARY").expect("BASELINE_BINARY is not set"));
    let (mut figures, mut ratios, mut rates) = (Figures::default(), [const { Vec::new() }; 5], Vec::new());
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
        let replay = reconcile_rate(&events_dir(&nodes[2], "eu-1").display().to_string());
        println!(
            "per CPU second: {before:.0} before, {off:.0} off, {files:.0} files, {kafka:.0} Kafka, {replay:.0} replay"
        );
        [off / before, files / before, kafka / before, replay / off]
            .into_iter()
            .zip(&mut ratios)
            .for_each(|(it, all)| all.push(it));
        rates.push(off);
    }
    let (broker, served) = (Broker::start(), median(rates));
    let producer = node(binary(), &[ENABLED, RECOVERY, &broker.setting()]);
    measure(&producer, true);
    ratios[4].extend((0..3).map(|_| reconcile_rate(&format!("--brokers {}", broker.address)) / served));

    figures.note("replies per CPU second with events off", format!("{served:.0}"));
    let [off, files, kafka, from_files, from_kafka] = ratios.map(median);
    figures.note("replies per CPU second with files, of before", format!("{files:.3}"));
    for (name, ratio, bound) in [
        ("replies per CPU second with events off, of before", off, 0.98),
        ("replies per CPU second with Kafka, of before", kafka, 0.65),
        ("events replayed from files per CPU second, of replies", from_files, 2.0),
        ("events replayed from Kafka per CPU second, of replies", from_kafka, 2.0),
    ] {
        figures.timing(name, format!("{ratio:.3}"), format!("≥ {bound}"), ratio >= bound);
    }
    figures.assert_passed();
}
