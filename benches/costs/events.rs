//! CPU time of the sinks and of the reconciler. `BASELINE_BINARY` is a build without the event stream.

use std::net::SocketAddr;

use tidings_testkit::comparison::{Comparison, Subject, Variant, Work, median, pin_to_core};
use tidings_testkit::figures::{Figures, cores};

use super::broker::Broker;
use super::*;

const POPULATION: &str = "--swarms 100000 --peers 500000";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Export {
    /// `BASELINE_BINARY`.
    NotBuilt,
    Off,
    Files,
    Kafka,
}

/// A node on its own core, with snapshots as in production.
struct Node {
    cluster: Cluster,
    export: Export,
    broker: Option<Broker>,
}

impl Node {
    fn start(export: Export, start_broker: fn() -> Broker) -> Self {
        let broker = (export == Export::Kafka).then(start_broker);
        let broker_setting = broker.as_ref().map(Broker::setting);
        let mut settings = vec!["announce.threads=1"];
        if matches!(export, Export::Files | Export::Kafka) {
            settings.extend([ENABLED, RECOVERY]);
        }
        settings.extend(broker_setting.as_deref());
        let mut cluster = Cluster::new(Network::loopback(), &settings);
        if export == Export::NotBuilt {
            cluster.binary = std::env::var_os("BASELINE_BINARY").expect("BASELINE_BINARY is not set").into();
        }
        launch(&mut cluster, "eu-1", &[]);
        cluster.wait_ready();
        if let Some(core) = cores()[0] {
            let pin = ["-a", "-p", "-c", &core.to_string(), &cluster.pid("eu-1").to_string()];
            assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
        }
        Self { cluster, export, broker }
    }

    fn count(&self, metric: &str) -> u64 {
        count(&self.cluster, &["eu-1"], metric)
    }

    fn saturate(&self) -> Work {
        Work::measure(self, POPULATION, 2)
    }
}

impl Subject for Node {
    fn udp(&self) -> SocketAddr {
        self.cluster.announce("eu-1")
    }

    fn cpu_seconds(&self) -> f64 {
        if matches!(self.export, Export::Files | Export::Kafka) && self.cluster.replies_from("eu-1", "owner") > 0.0 {
            wait_for_export(&self.cluster, &["eu-1"], 1);
        }
        self.cluster.metric("eu-1", "process_cpu_seconds_total", &[])
    }
}

/// Returns the events per CPU second of the reconciler and the node together.
fn reconcile_rate(source: &str, events: u64) -> f64 {
    let children = || {
        let stat = procfs::process::Process::myself().unwrap().stat().unwrap();
        (stat.cutime + stat.cstime) as f64 / procfs::ticks_per_second() as f64
    };
    let target = Node::start(Export::Off, Broker::mock);
    let before = children() + target.cpu_seconds();
    let result = summary(&reconcile(&target.cluster, "eu-1", &format!("{source} --rate 0")).output().unwrap());
    let applied = result["changed"].as_f64().unwrap() + result["unchanged"].as_f64().unwrap();
    assert!(applied == events as f64, "{events} were written: {result}");
    applied / (children() + target.cpu_seconds() - before)
}

#[test]
#[ignore = "acceptance"]
fn export_is_cheap() {
    let comparison = Comparison {
        baseline: Export::NotBuilt,
        variants: vec![
            Variant { name: "with events off", config: Export::Off, min_ratio: Some(0.98) },
            Variant { name: "with files", config: Export::Files, min_ratio: None },
            Variant { name: "with Kafka", config: Export::Kafka, min_ratio: Some(0.65) },
        ],
        population: POPULATION,
        rounds: 5,
        turns: 4,
    };
    let verify = |export: &Export, node: &Node, work: Work| {
        if matches!(export, Export::Files | Export::Kafka) {
            assert_eq!(node.count("dropped_total"), 0);
        }
        if *export == Export::Kafka {
            let written = node.count("written_total");
            assert!(
                written == node.count("delivered_total") && written as f64 > work.replies,
                "every announce is sent"
            );
        }
    };
    let mut figures = Figures::default();
    // Tansu could not keep up with this load.
    comparison.run(&mut figures, |export| Node::start(*export, Broker::mock), verify);
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn replay_is_twice_as_fast_as_serving() {
    pin_to_core(cores()[1]);
    let [server, files, kafka] = [Export::Off, Export::Files, Export::Kafka].map(|it| Node::start(it, Broker::start));
    for _ in 0..4 {
        for node in [&server, &files, &kafka] {
            node.saturate();
        }
    }
    let brokers = format!("--brokers {}", kafka.broker.as_ref().unwrap().address);
    let sources = [events_dir(&files.cluster, "eu-1").display().to_string(), brokers];
    let events = [&files, &kafka].map(|node| node.count("written_total"));
    let mut ratios = [const { Vec::new() }; 2];
    for _ in 0..5 {
        for at in 0..2 {
            let mut served = server.saturate();
            let replayed = reconcile_rate(&sources[at], events[at]);
            served += server.saturate();
            println!("per CPU second: {:.0} replies, {replayed:.0} events from {}", served.rate(), sources[at]);
            ratios[at].push(replayed / served.rate());
        }
    }
    let mut figures = Figures::default();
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
