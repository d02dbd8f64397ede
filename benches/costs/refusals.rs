//! CPU time under a flood of refusals, relative to serving the same announces.

use std::net::SocketAddr;

use tidings_testkit::tracker::TrackerProcess;

use crate::comparison::{Comparison, POPULATION, Subject, Variant};
use crate::processes::start_tracker;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Allowed {
    Everything,
    Nothing,
}

struct Node {
    tracker: TrackerProcess,
    allowed: Allowed,
}

impl Node {
    fn start(allowed: Allowed) -> Self {
        let tracker = match allowed {
            Allowed::Everything => start_tracker(&[]),
            Allowed::Nothing => start_tracker(&["acl.mode=allow", "acl.torrents_file=/dev/null"]),
        };
        Self { tracker, allowed }
    }
}

impl Subject for Node {
    fn udp(&self) -> SocketAddr {
        self.tracker.udp()
    }

    fn cpu_seconds(&self) -> f64 {
        self.tracker.cpu_seconds()
    }

    fn refuses_all(&self) -> bool {
        self.allowed == Allowed::Nothing
    }
}

pub fn run(rounds: usize) {
    let comparison = Comparison {
        baseline: Allowed::Everything,
        variants: vec![Variant { name: "under a flood of refusals", config: Allowed::Nothing }],
        population: POPULATION,
        rounds,
        turns: 3,
    };
    let verify = |_: &Allowed, node: &Node, _| {
        let refused = node.tracker.metrics().sum("tidings_requests_total", &["denied_torrent"]);
        assert_eq!(refused > 0.0, node.refuses_all());
    };
    comparison.run(|allowed| Node::start(*allowed), verify);
}
