//! A rolling restart under load. `docker stop` triggers a graceful handoff.

use std::time::Instant;

use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load_report::MAX_LOAD_SECS;

use super::cluster::{Cluster, NODES};
use super::engine::docker;
use super::load::{self, LoadSpec, Loads};

#[test]
#[ignore = "acceptance"]
fn rolling_restart_loses_no_peers() {
    let cluster = &Cluster::start();
    let spec = LoadSpec {
        seconds: choose(MAX_LOAD_SECS, 150),
        at: &NODES,
        verify_at: &NODES,
        verify_after: choose(30, 2),
        failover: true,
    };
    let mut loads = Loads::start(cluster, &spec);
    // The first node must have peers to hand off.
    cluster.wait_for_peers(NODES[0], choose(1000, 10_000));
    let mut figures = Figures::default();
    for node in choose(&NODES[..2], &NODES[..]) {
        let container = cluster.container(node);
        let start = Instant::now();
        docker(&["stop", "--time", "60", &container]);
        let code = docker(&["inspect", "--format", "{{.State.ExitCode}}", &container]);
        assert_eq!(code, "0", "exit code of {node}");
        let stopped = start.elapsed();
        docker(&["start", &container]);
        cluster.wait_ready();
        println!("{node} stopped in {stopped:.1?} and was ready after {:.1?}", start.elapsed());
    }
    loads.end();
    load::check(&mut figures, "rolling restart", &loads.finish(), 0, None);
    figures.assert_passed();
}
