//! CPU time of exporting announce events, and of replaying them.

use std::net::{Ipv4Addr, SocketAddr};

use tidings_testkit::broker::{Broker, MEMORY};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::median;
use tidings_testkit::events::{ENABLED, RECOVERY, count, events_dir, launch, replay, summary, wait_for_export};
use tidings_testkit::network::Network;
use tidings_testkit::pinned::SERVER_CORE;

use crate::comparison::{Comparison, POPULATION, Subject, Variant, Work};
use crate::processes::pin;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Export {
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
        launch(&mut cluster, "eu-1", &[]);
        cluster.wait_ready();
        pin(cluster.pid("eu-1"), SERVER_CORE);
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

/// Returns the events per CPU second of the replay command and the node together.
fn replay_rate(source: &str, events: u64) -> f64 {
    let children = || {
        let stat = procfs::process::Process::myself().unwrap().stat().unwrap();
        (stat.cutime + stat.cstime) as f64 / procfs::ticks_per_second() as f64
    };
    let target = Node::start(Export::Off, Broker::mock);
    let before = children() + target.cpu_seconds();
    let result = summary(&replay(&target.cluster, "eu-1", &format!("{source} --rate 0")).output().unwrap());
    let applied = result["changed"].as_f64().unwrap() + result["unchanged"].as_f64().unwrap();
    assert!(applied == events as f64, "{events} were written: {result}");
    applied / (children() + target.cpu_seconds() - before)
}

pub fn run(rounds: usize) {
    measure_export(rounds);
    measure_replay(rounds);
}

fn measure_export(rounds: usize) {
    let comparison = Comparison {
        baseline: Export::Off,
        variants: vec![
            Variant { name: "with files", config: Export::Files },
            Variant { name: "with Kafka", config: Export::Kafka },
        ],
        population: POPULATION,
        rounds,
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
    // Tansu cannot keep up with this load.
    comparison.run(|export| Node::start(*export, Broker::mock), verify);
}

fn measure_replay(rounds: usize) {
    let tansu = || Broker::tansu(Ipv4Addr::LOCALHOST.into(), MEMORY);
    let [server, files, kafka] = [Export::Off, Export::Files, Export::Kafka].map(|it| Node::start(it, tansu));
    for _ in 0..4 {
        for node in [&server, &files, &kafka] {
            node.saturate();
        }
    }
    let brokers = format!("--brokers {}", kafka.broker.as_ref().unwrap().address);
    let sources = [events_dir(&files.cluster, "eu-1").display().to_string(), brokers];
    let events = [&files, &kafka].map(|node| node.count("written_total"));
    let mut ratios = [const { Vec::new() }; 2];
    for _ in 0..rounds {
        for at in 0..2 {
            let mut served = server.saturate();
            let replayed = replay_rate(&sources[at], events[at]);
            served += server.saturate();
            println!("per CPU second: {:.0} replies, {replayed:.0} events from {}", served.rate(), sources[at]);
            ratios[at].push(replayed / served.rate());
        }
    }
    for (name, ratio) in ["files", "Kafka"].into_iter().zip(ratios.map(median)) {
        println!("events replayed from {name} per CPU second: {ratio:.2} × the replies of a node that serves");
    }
}
