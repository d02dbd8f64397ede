//! A node is killed, or paused, under load.

use std::thread::sleep;
use std::time::Duration;

use super::cluster::{Cluster, NODES};
use super::engine::{docker, try_docker};
use super::load::{self, Loads, Plan, RATE, all_but};
use super::stage::Stage;
use tidings_testkit::figures::{Figures, choose, is_full};
use tidings_testkit::load_report::UNTIL_ENDED;

/// `docker kill`, and `docker start` after the load.
pub fn clients_do_not_notice_a_killed_node(stage: &Stage) {
    stage.with(|cluster| {
        let mut figures = Figures::default();
        for node in choose(&NODES[..1], &NODES[..]) {
            fail(cluster, &mut figures, "kill", node, || {});
            docker(&["start", &cluster.container(node)]);
            cluster.wait_ready();
        }
        figures.verdict();
    });
}

/// `docker pause`, and `docker unpause` during the load.
pub fn clients_do_not_notice_a_paused_node(stage: &Stage) {
    stage.with(|cluster| {
        let mut figures = Figures::default();
        for node in choose(&NODES[2..3], &NODES[..]) {
            fail(cluster, &mut figures, "pause", node, || {
                sleep(Duration::from_secs(choose(4, 8)));
                docker(&["unpause", &cluster.container(node)]);
            });
            cluster.wait_ready();
        }
        figures.verdict();
    });
}

/// Runs a Docker command on a node while clients announce to all others.
fn fail(cluster: &Cluster, figures: &mut Figures, command: &str, node: &str, then: impl FnOnce()) {
    let others = all_but(node);
    // One node of each region; in the region of the failed node, the other one.
    let verify_at: Vec<_> =
        others.iter().copied().filter(|other| other.ends_with(&node[2..]) || other[..2] == node[..2]).collect();
    let plan = Plan {
        rate: choose(RATE[0], RATE[1]),
        seconds: choose(UNTIL_ENDED, 20),
        at: &others,
        verify_at: &verify_at,
        verify_after: choose(30, 2),
        failover: false,
    };
    let mut loads = Loads::start(cluster, &plan);
    sleep(Duration::from_secs(choose(3, 5)));
    let unreplicated = cluster.unreplicated(node);
    sleep(Duration::from_secs(1));
    // A paused node still has what it acknowledged.
    let may_miss = if is_full() || command == "pause" { 0 } else { cluster.unreplicated(node) - unreplicated };
    let happened = load::now_millis();
    // On a busy machine, Docker may give up pausing a container.
    let arguments = [command, &cluster.container(node)];
    if !(0..4).any(|_| try_docker(&arguments).is_some()) {
        docker(&arguments);
    }
    then();
    if !is_full() {
        // The load goes on while the other nodes notice.
        sleep(Duration::from_secs(if command == "pause" { 2 } else { 6 }));
        loads.end();
    }
    load::judge(figures, &format!("{command} {node}"), &loads.finish(), may_miss, Some(happened));
}
