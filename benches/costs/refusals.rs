//! CPU time of recording outcomes. `BEFORE_OUTCOMES_BINARY` is a build from before they were recorded.

use std::net::SocketAddr;
use std::process::Command;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::{Comparison, Subject, Variant};
use tidings_testkit::figures::{Figures, cores};
use tidings_testkit::network::Network;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Build {
    Before,
    Current,
}

/// A node on its own core.
struct Node {
    cluster: Cluster,
    refuses_all: bool,
}

impl Node {
    fn start(build: Build, refuses_all: bool) -> Self {
        let allow_nothing: &[&str] = if refuses_all { &["acl.mode=allow", "acl.torrents_file=/dev/null"] } else { &[] };
        let mut cluster = Cluster::new(Network::loopback(), &[&["cluster.seeds=[]"], allow_nothing].concat());
        if build == Build::Before {
            cluster.binary =
                std::env::var_os("BEFORE_OUTCOMES_BINARY").expect("BEFORE_OUTCOMES_BINARY is not set").into();
        }
        cluster.start_node("eu-1");
        cluster.wait_ready();
        if let Some(core) = cores()[0] {
            let pin = ["-a", "-p", "-c", &core.to_string(), &cluster.pid("eu-1").to_string()];
            assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
        }
        Self { cluster, refuses_all }
    }
}

impl Subject for Node {
    fn udp(&self) -> SocketAddr {
        self.cluster.announce("eu-1")
    }

    fn cpu_seconds(&self) -> f64 {
        self.cluster.metric("eu-1", "process_cpu_seconds_total", &[])
    }

    fn refuses_all(&self) -> bool {
        self.refuses_all
    }
}

#[test]
#[ignore = "acceptance"]
fn outcomes_cost_no_more_than_noise() {
    let mut figures = Figures::default();
    for (name, refuses_all) in [("when serving", false), ("under a flood of refusals", true)] {
        let comparison = Comparison {
            baseline: Build::Before,
            variants: vec![Variant { name, config: Build::Current, min_ratio: Some(0.95) }],
            population: "--swarms 100000 --peers 500000",
            rounds: 7,
            turns: 3,
        };
        let verify = |build: &Build, node: &Node, _| {
            let refused = node.cluster.metric("eu-1", "tidings_requests_total", &["denied_torrent"]);
            assert_eq!(refused > 0.0, refuses_all && *build == Build::Current);
        };
        comparison.run(&mut figures, |build| Node::start(*build, refuses_all), verify);
    }
    figures.assert_passed();
}
